-- The format of a seal, which `Seal` explains: `1 <run id> <epoch> <state> <stamp>`.

local markers = require('lib.markers')

local seals = {}

-- Returns the seal without its stamp, and the stamp.
function seals.split(seal)
  local body, stamp = seal:match('^(.*) (%d+)$')
  return body or seal, tonumber(stamp or 0)
end

-- Returns the seal for `new_marker`, or nil unless `seal` is evidence for `marker`.
function seals.carried(seal, marker, new_marker)
  local vouched, state, stamp = seal:match('^1 (%S+ %S+) (%S+) (%d+)$')
  if not vouched or vouched ~= markers.run(marker) .. ' ' .. markers.epoch(marker) then return nil end
  if markers.run(marker) ~= markers.run(new_marker) then
    local persistence = state:match('^loaded:(%a+)$') or state:match('^%a+')
    if persistence == 'void' then return nil end
    state = 'loaded:' .. persistence
  end
  return table.concat({'1', markers.run(new_marker), markers.epoch(new_marker), state, stamp}, ' ')
end

return seals

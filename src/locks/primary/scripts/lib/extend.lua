-- The work of extend.lua.

local KEY_BLOCKER = require('lib.KEY_BLOCKER')

local function extend(key, token, ttl)
  local found = redis.call('get', key)
  if found ~= token then
    return found == KEY_BLOCKER and -1 or 0
  end
  -- Servers before Redis 7.0 lack PEXPIRE with GT.
  local left = redis.call('pttl', key)
  if left >= 0 and left < tonumber(ttl) then redis.call('pexpire', key, ttl) end
  return 1
end

return extend

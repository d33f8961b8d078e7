-- The format of a marker, which `Marker` explains: `<version> <set> <members> <max_ttl_ms> <run id> <epoch> <state>`.

local markers = {}

function markers.set_name(marker)
  return marker:match('^%S+ (%S+)')
end

function markers.run(marker)
  return marker:match('(%S+) %S+ %S+$') or ''
end

function markers.epoch(marker)
  return marker:match('(%S+) %S+$') or ''
end

-- Returns the `max_ttl_ms` of a marker in its grace period, and nil for any other.
function markers.max_ttl_in_grace(marker)
  return tonumber(marker:match('^%S+ %S+ %S+ (%d+).* grace$') or '')
end

-- Returns the marker as if another process had written it, and without a grace period.
function markers.with_run(marker, run)
  local changed = marker:gsub('^(%S+ %S+ %S+ %S+) %S+', '%1 ' .. run):gsub(' grace$', ' forgot')
  return changed
end

return markers

-- The work of take_over.lua.

local overwrite = require('lib.overwrite')

local function take_over(key, expected, replacement, ttl)
  if redis.call('get', key) ~= expected then return 0 end
  local left = redis.call('pttl', key)
  if left < tonumber(ttl) then left = ttl end
  overwrite(key, replacement, left)
  return 1
end

return take_over

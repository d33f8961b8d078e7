-- The work of take_over.lua.

local function take_over(key, expected, replacement, ttl)
  if redis.call('get', key) ~= expected then return 0 end
  local left = redis.call('pttl', key)
  if left < tonumber(ttl) then left = ttl end
  -- A server that is out of memory refuses SET, but Redis and Valkey allow it after a write that needs no memory.
  redis.call('pexpire', key, left)
  redis.call('set', key, replacement, 'px', left)
  return 1
end

return take_over

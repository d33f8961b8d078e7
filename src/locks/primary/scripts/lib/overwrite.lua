-- Sets the value and the ttl of an existing key, even on a full server.

local is_error = require('lib.is_error')

local function overwrite(key, value, ttl)
  if not is_error(redis.pcall('set', key, value, 'px', ttl)) then return end

  -- A server that is out of memory refuses SET, but Redis and Valkey allow it after a write that needs no memory.
  redis.call('pexpire', key, ttl)
  redis.call('set', key, value, 'px', ttl)
end

return overwrite

-- The work of shared_take.lua for one key. The clock is read once for all keys.

local now_ms = require('lib.now_ms')
local readers = require('lib.readers')

local now = now_ms()
-- Formatting the expiry is a tenth of the work, and consecutive keys usually have the same ttl.
local last_ttl, expiry

local function take_shared(key, token, ttl)
  local found = redis.pcall('get', key)
  if type(found) == 'string' then return found end
  if ttl ~= last_ttl then
    last_ttl, expiry = ttl, '' .. now + ttl
  end
  if not found then
    redis.call('zadd', key, expiry, token)
    return redis.call('pexpire', key, ttl)
  end
  if readers.refuses(key, token) then return 0 end
  readers.remove_expired(key, now)
  redis.call('zadd', key, 'nx', expiry, token)
  readers.set_expiry(key, now)
  return 1
end

return take_shared

-- The work of shared_release.lua for one key.

local now_ms = require('lib.now_ms')
local readers = require('lib.readers')

local function release_shared(key, token)
  local last_two = redis.call('zrange', key, '-2', '-1')
  -- A sole reader cannot have expired, since the key expires with it.
  if #last_two == 1 then return redis.call('zrem', key, token) end
  local now = now_ms()
  local expiry = redis.call('zscore', key, token)
  if not expiry then return 0 end
  redis.call('zrem', key, token)
  if last_two[2] == token then readers.set_expiry(key, now) end
  return expiry - now < 0 and 0 or 1
end

return release_shared

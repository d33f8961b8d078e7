-- The work of shared_extend.lua for one key. The clock is read once for all keys.

local KEY_BLOCKER = require('lib.KEY_BLOCKER')
local is_error = require('lib.is_error')
local now_ms = require('lib.now_ms')
local readers = require('lib.readers')

local now = now_ms()

local function extend_shared(key, token, ttl)
  local expiry = redis.pcall('zscore', key, token)
  if is_error(expiry) then
    return redis.pcall('get', key) == KEY_BLOCKER and -1 or expiry
  end
  -- Other readers may keep the key alive after this one has expired.
  if not expiry or expiry - now < 0 then return 0 end
  if expiry - now < tonumber(ttl) then
    -- A server that is out of memory refuses ZADD, but Redis and Valkey allow it after a write that may free memory.
    readers.remove_expired(key, now)
    redis.call('zadd', key, now + ttl, token)
    readers.set_expiry(key, now)
  end
  return 1
end

return extend_shared

-- Renews, reclaims or releases a lock on a primary in its grace period. `ReclaimStep` explains the steps.
--
-- It avoids needless calls, since each is a hop between threads on Dragonfly.
--
-- KEYS    the record, its note, the count of reclaimed locks, the tombstone, the marker, the key's note. On a
--         cluster of one shard they precede ARGV instead
-- ARGV    the expected marker, the step (`renew`, `create` or `end`), the token, its kind (`exclusive` or `shared`),
--         the ttl of the record or the tombstone, the ttl of the notes, and `1` if the member is intact
-- Result  one of the codes below

local TOMBSTONE = require('lib.TOMBSTONE')
local is_error = require('lib.is_error')
local now_ms = require('lib.now_ms')
local readers = require('lib.readers')
local tokens = require('lib.tokens')

local DONE = 1
-- The lock was released.
local ENDED = 0
-- `renew` found that the lock has not been reclaimed here.
local UNCLAIMED = -1
-- The key holds something else.
local OCCUPIED = -2
-- The marker differs.
local CHANGED = -3

local key, note, count, tombstone, marker, key_note = unpack(KEYS[1] and KEYS or ARGV)
local expected_marker, step, token, kind, ttl, note_ttl, is_intact = unpack(ARGV, #ARGV - 6)
local is_shared = kind == 'shared'

if redis.call('get', marker) ~= expected_marker then return CHANGED end
local found_note = redis.call('get', note)
local found = redis.pcall('get', key)
if (found_note or redis.call('get', tombstone)) == TOMBSTONE then return ENDED end
local reader_expiry = is_shared and redis.pcall('zscore', key, token)
local is_occupied = found and found ~= token and (not is_shared or is_error(reader_expiry) or readers.is_foreign(key))

-- Whether the key holds a lock that nobody has reclaimed, and so comes from an old snapshot or a refused attempt.
local function is_stale()
  if is_intact == '1' or redis.call('pttl', key) < 0 then return false end
  if not is_error(found) then return tokens.digits(found) and redis.call('get', key_note) ~= found end
  local first = redis.pcall('zrange', key, 0, 0)[1]
  return first and readers.is_token(first) and redis.call('get', key_note) ~= 'shared'
end

local is_replaceable = is_occupied and is_stale()

if step == 'end' then
  redis.call('set', note, TOMBSTONE, 'px', note_ttl)
  redis.call('set', tombstone, TOMBSTONE, 'px', ttl)
  if is_occupied then return is_replaceable and DONE or OCCUPIED end
  if is_shared then
    redis.call('zrem', key, token)
    readers.set_expiry(key, now_ms())
  else
    redis.call('del', key)
  end
  return DONE
end

if is_occupied and not is_replaceable then return OCCUPIED end
local is_reclaimed = found_note and not is_occupied and (reader_expiry or found == token)
if step == 'renew' and not is_reclaimed then return UNCLAIMED end
if is_replaceable then
  redis.call('del', key)
  found, reader_expiry = false, false
end
if not is_reclaimed then redis.call('set', key_note, is_shared and kind or token, 'px', note_ttl) end
if not found_note then
  redis.call('set', note, 'held', 'px', note_ttl)
  redis.call('set', count, tonumber(redis.call('get', count) or 0) + 1, 'px', note_ttl)
end
if is_shared then
  local now = now_ms()
  if tonumber(reader_expiry or 0) < now + ttl then redis.call('zadd', key, now + ttl, token) end
  readers.set_expiry(key, now)
elseif not found or redis.call('pttl', key) < tonumber(ttl) then
  redis.call('set', key, token, 'px', ttl)
end
return DONE

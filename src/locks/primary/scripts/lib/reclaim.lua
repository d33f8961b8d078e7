-- Runs one step of a reclaim. It takes the keys and the arguments of reclaim.lua.
--
-- It avoids needless calls, since each is a hop between threads on Dragonfly.

local TOMBSTONE = require('lib.TOMBSTONE')
local is_error = require('lib.is_error')
local now_ms = require('lib.now_ms')
local outcomes = require('lib.outcomes')
local readers = require('lib.readers')
local tokens = require('lib.tokens')

-- Whether the key holds a lock that nobody has reclaimed, and so comes from an old snapshot or a refused attempt.
local function is_stale(key, key_note, found, is_intact)
  if is_intact == '1' or redis.call('pttl', key) < 0 then return false end
  if not is_error(found) then return tokens.digits(found) and redis.call('get', key_note) ~= found end
  local first = redis.pcall('zrange', key, 0, 0)[1]
  return first and readers.is_token(first) and redis.call('get', key_note) ~= 'shared'
end

local function reclaim(keys, arguments)
  local key, note, count, tombstone, marker, key_note = unpack(keys)
  local expected_marker, step, token, kind, ttl, note_ttl, is_intact = unpack(arguments)
  local is_shared = kind == 'shared'

  if redis.call('get', marker) ~= expected_marker then return outcomes.CHANGED end
  local found_note = redis.call('get', note)
  local found = redis.pcall('get', key)
  if (found_note or redis.call('get', tombstone)) == TOMBSTONE then return outcomes.ENDED end
  local reader_expiry = is_shared and redis.pcall('zscore', key, token)
  local is_occupied = found and found ~= token
    and (not is_shared or is_error(reader_expiry) or readers.refuses(key, token))

  local is_replaceable = is_occupied and is_stale(key, key_note, found, is_intact)

  if step == 'end' then
    redis.call('set', note, TOMBSTONE, 'px', note_ttl)
    redis.call('set', tombstone, TOMBSTONE, 'px', ttl)
    if is_occupied then return is_replaceable and outcomes.DONE or outcomes.OCCUPIED end
    if is_shared then
      redis.call('zrem', key, token)
      readers.set_expiry(key, now_ms())
    else
      redis.call('del', key)
    end
    return outcomes.DONE
  end

  if is_occupied and not is_replaceable then return outcomes.OCCUPIED end
  local is_reclaimed = found_note and not is_occupied and (reader_expiry or found == token)
  if step == 'renew' and not is_reclaimed then return outcomes.UNCLAIMED end
  if is_replaceable then
    redis.call('del', key)
    found, reader_expiry = false, false
  end
  redis.call('set', key_note, is_shared and kind or token, 'px', note_ttl)
  redis.call('set', note, 'held', 'px', note_ttl)
  if not found_note then
    redis.call('set', count, tonumber(redis.call('get', count) or 0) + 1, 'px', note_ttl)
  end
  if is_shared then
    local now = now_ms()
    if tonumber(reader_expiry or 0) < now + ttl then redis.call('zadd', key, now + ttl, token) end
    readers.set_expiry(key, now)
  elseif not found or redis.call('pttl', key) < tonumber(ttl) then
    redis.call('set', key, token, 'px', ttl)
  end
  return outcomes.DONE
end

return reclaim

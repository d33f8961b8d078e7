-- Reads keys of any type for a refill.
--
-- A script blocks its server, so the work is bounded, and a string's length is checked before it is read.
--
-- KEYS    the keys
-- ARGV    the one key that is read although it has no expiry, the maximum length of a string, the number of readers
--         that are read of one key, the number after which no further key is read, and the first expiry to read
-- Result  two elements for each key that was read, which is at least the first. One is its remaining ttl. The other is
--         its string, one of the codes below, or its readers with their remaining ttls. If there are more readers,
--         the expiry at which to continue follows those

local is_error = require('lib.is_error')
local now_ms = require('lib.now_ms')

local ABSENT = 0
-- Another type, or a set that is not a lock.
local OTHER = 1
-- A key without an expiry, or a string that is too long.
local DATA = 2

local lasting_key, first_expiry = ARGV[1], ARGV[5]
local max_length, page_size, budget = tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])

-- Returns the next readers with their expiries, and where to continue. Readers with one expiry stay together.
local function next_readers(key)
  local unread = redis.call('zcount', key, first_expiry, '+inf')
  if unread == 0 then return {} end
  if unread <= page_size then return redis.call('zrange', key, -unread, -1, 'withscores') end

  local last = page_size - unread - 1
  local next_expiry = math.floor(redis.call('zrange', key, last, last, 'withscores')[2]) + 1
  local later = redis.call('zcount', key, next_expiry, '+inf')
  return redis.call('zrange', key, -unread, -later - 1, 'withscores'), later > 0 and next_expiry or nil
end

local function read_set(key, key_ttl)
  local first = redis.pcall('zrange', key, 0, 0)[1]
  if not first or #first > max_length or first:sub(-#'.shared') ~= '.shared' then return OTHER end
  local found, next_expiry = next_readers(key)
  local now, floor, max, min = now_ms(), math.floor, math.max, math.min
  for i = 2, #found, 2 do
    local expiry = tonumber(found[i]) or 0
    found[i] = floor(max(0, min(key_ttl, expiry - now)))
  end
  budget = budget - #found / 2
  found[#found + 1] = next_expiry
  return found
end

local function read(key, ttl)
  if ttl == -2 then return ABSENT end
  if ttl == -1 and key ~= lasting_key then return DATA end
  -- An ACL may not allow STRLEN.
  local length = redis.pcall('strlen', key)
  if type(length) == 'number' and length > max_length then return DATA end
  local found = redis.pcall('get', key)
  if is_error(found) then return read_set(key, ttl) end
  if not found then return ABSENT end
  return #found > max_length and DATA or found
end

local result = {}
for i, key in ipairs(KEYS) do
  local ttl = redis.call('pttl', key)
  result[2 * i - 1], result[2 * i] = ttl, read(key, ttl)
  if budget <= 0 then break end
end
return result

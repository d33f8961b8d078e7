-- Reads keys of any type for a refill.
--
-- A script blocks its server, so the work is bounded, and a string's length is checked before it is read.
--
-- KEYS    the keys
-- ARGV    the one key that is read although it has no expiry, the maximum length of a string, the maximum size of a
--         set, and the number of readers after which no further key is read
-- Result  two elements for each key that was read, which is at least the first. One is its remaining ttl. The other is
--         its string, its readers with their remaining ttls, or one of the codes below

local is_error = require('lib.is_error')
local now_ms = require('lib.now_ms')

local ABSENT = 0
-- Another type, or a set that is too large or not a lock.
local OTHER = 1
-- A key without an expiry, or a string that is too long.
local DATA = 2

local lasting_key, max_length, max_size, budget = ARGV[1], tonumber(ARGV[2]), ARGV[3], tonumber(ARGV[4])

local function read_set(key, key_ttl)
  local first = redis.pcall('zrange', key, 0, 0)[1]
  if not first or #first > max_length or first:sub(-#'.shared') ~= '.shared' then return OTHER end
  if redis.call('zrange', key, max_size, max_size)[1] then return OTHER end
  local found = redis.call('zrange', key, 0, -1, 'withscores')
  local now, floor, max, min = now_ms(), math.floor, math.max, math.min
  for i = 2, #found, 2 do
    local expiry = tonumber(found[i]) or 0
    found[i] = floor(max(0, min(key_ttl, expiry - now)))
  end
  budget = budget - #found / 2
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

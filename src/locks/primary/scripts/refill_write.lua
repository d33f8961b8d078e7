-- Writes copied records to the target of a refill, and deletes stale ones.
--
-- A key may have changed since it was read, so the checks of `RefillScope` are repeated before it is replaced. No
-- expiry is shortened, except that a shared lock expires with its last reader.
--
-- KEYS    the marker, and one key for each group of edits. Only readers form groups of more than one
-- ARGV    the expected marker, the prefix of the keys that count as locks whatever they hold, and the maximum length of
--         a string. Then for each group its kind, its size, and the ttl and the value of each edit. The kinds are `put`
--         and `delete` for a string, `join` and `leave` for readers, `raise` for a counter, and `keep` for a string
--         without an expiry. `prolong` and `stay` are like `put` and `join`, but only raise an existing expiry.
--         `offer` and `visit` are like them too, but leave another record alone
-- Result  null if the marker differs, otherwise one of the characters below for each group

local adopted = require('lib.adopted')
local is_error = require('lib.is_error')
local now_ms = require('lib.now_ms')
local readers = require('lib.readers')
local tokens = require('lib.tokens')

local WRITTEN, DELETED, UNCHANGED = 'w', 'd', '-'
-- Another record has kept an offer out.
local OCCUPIED = 'o'
-- The key is left alone, and the script stops.
local NOT_A_LOCK = 'x'

local expected_marker, lock_prefix, max_length = ARGV[1], ARGV[2], tonumber(ARGV[3])

if redis.call('get', KEYS[1]) ~= expected_marker then return false end

local function get(key)
  -- An ACL may not allow STRLEN.
  local length = redis.pcall('strlen', key)
  if type(length) == 'number' and length > max_length then return 'too long' end
  return redis.pcall('get', key)
end

-- Mirrors the Rust function of this name.
local function is_proxy_token(value)
  local digits = tokens.digits(value)
  if not digits then return false end
  local is_adopted = tokens.owner(value) ~= '' and adopted.has_ballots(value) and digits:find('^%u[%u%d]*$')
  return is_adopted or tokens.has_checksum(digits)
end

-- Whether the key is a sorted set whose members up to the index `last` are readers.
local function has_readers(key, last)
  local members = redis.pcall('zrange', key, 0, last)
  for _, member in ipairs(members) do
    if not readers.is_token(member) then return false end
  end
  return #members > 0
end

local function is_lock(key, found, value, is_replaced)
  if not found or key:sub(1, #lock_prefix) == lock_prefix then return true end
  if redis.call('pttl', key) < 0 then return false end
  if type(found) == 'string' then return found == value or is_proxy_token(found) end
  -- Checking all members of a set that only gains or loses some would take quadratic time.
  return has_readers(key, 0) and (not is_replaced or has_readers(key, -1))
end

local function put(key, value, ttl, keeps_expiry)
  local left = keeps_expiry and redis.call('pttl', key) or 0
  redis.call('set', key, value, 'px', left > tonumber(ttl) and left + 1 or ttl)
  return WRITTEN
end

local function prolong(key, ttl)
  if redis.acall then
    -- On Dragonfly, this saves two hops between threads. Redis 6 has no GT.
    redis.acall('pexpire', key, ttl, 'gt')
  else
    local left = redis.call('pttl', key)
    if left >= 0 and left < tonumber(ttl) then redis.call('pexpire', key, ttl) end
  end
  return WRITTEN
end

-- Raises the expiry of the readers in ARGV from `first` to `last`, and `adds` those that are missing.
local function join(key, first, last, now, adds)
  local scored = {unpack(ARGV, first, last)}
  for i = 1, #scored, 2 do
    scored[i] = string.format('%d', now + scored[i])
  end
  if adds and redis.call('zadd', key, 'nx', unpack(scored)) == #scored / 2 then return end
  -- One at a time, because ZADD with GT can lower a score on Dragonfly.
  for i = 1, #scored, 2 do
    local expiry, token = scored[i], scored[i + 1]
    local found = redis.call('zscore', key, token)
    if found and tonumber(found) < tonumber(expiry) then redis.call('zadd', key, expiry, token) end
  end
end

-- Removes the readers in ARGV from `first` to `last`, and returns how many there were.
local function leave(key, first, last)
  local leaving = {}
  for at = first + 1, last, 2 do
    leaving[#leaving + 1] = ARGV[at]
  end
  return redis.call('zrem', key, unpack(leaving))
end

local function edit_readers(key, kind, found, first, last)
  local is_other_type = found and is_error(redis.pcall('zscore', key, ARGV[first + 1]))
  local now = now_ms()
  if kind == 'join' then
    if is_other_type or found and readers.refuses(key, ARGV[first + 1]) then redis.call('del', key) end
    join(key, first, last, now, true)
  elseif kind == 'stay' then
    if is_other_type or not found then return UNCHANGED end
    join(key, first, last, now, false)
  elseif is_other_type or leave(key, first, last) == 0 then
    return UNCHANGED
  end
  if not readers.set_expiry(key, now) then return DELETED end
  return kind == 'leave' and UNCHANGED or WRITTEN
end

local function edit(key, kind, first, last)
  local ttl, value = ARGV[first], ARGV[first + 1]
  if kind == 'prolong' then return prolong(key, ttl) end
  if kind == 'keep' then
    redis.call('set', key, value)
    return WRITTEN
  end
  if (kind == 'put' or kind == 'offer') and redis.call('set', key, value, 'nx', 'px', ttl) then return WRITTEN end
  local found = get(key)
  if kind == 'delete' then
    return found == value and redis.call('del', key) and DELETED or UNCHANGED
  end
  if kind == 'raise' then
    return (tonumber(found or 0) or 0) <= tonumber(value) and put(key, value, ttl, found) or UNCHANGED
  end
  if kind == 'offer' then
    return found == value and redis.call('pttl', key) >= 0 and put(key, value, ttl, true) or OCCUPIED
  end
  if kind == 'visit' then
    local is_other = found and (not is_lock(key, found, value) or is_error(redis.pcall('zscore', key, value)))
    if is_other then return OCCUPIED end
    return found and readers.refuses(key, value) and OCCUPIED or edit_readers(key, 'join', found, first, last)
  end
  if not is_lock(key, found, value, kind == 'put') then return NOT_A_LOCK end
  if kind == 'put' then return put(key, value, ttl, found == value) end
  return edit_readers(key, kind, found, first, last)
end

local outcomes, at = '', 4
for i = 2, #KEYS do
  local kind, size = ARGV[at], tonumber(ARGV[at + 1])
  local first, last = at + 2, at + 1 + 2 * size
  local outcome = edit(KEYS[i], kind, first, last)
  outcomes, at = outcomes .. outcome, last + 1
  if outcome == NOT_A_LOCK then break end
end
return outcomes

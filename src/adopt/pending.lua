-- Precedes a pending lock's code on the upstream.
--
-- KEYS    the lock, its switches unless the upstream has hash slots, and the code's keys
-- ARGV    the number of switches; the number of one that was seen set, or 0; the version that WATCH saw, `any`,
--         or nothing without WATCH; the switches; and the code's arguments
-- Result  the number of a set switch if the lock has moved; otherwise the lock's version, its state before the code
--         and, unless the version has changed since WATCH, the code's replies. The state is `free`, `other`, or the
--         remaining ttl, a space and the value as an adopted lock would store it

-- A flush, an eviction or a failover may have lost the switch.
local known = tonumber(ARGV[2])
if known > 0 then redis.pcall('setnx', ARGV[3 + known], '1') end

local state = 'free'
if redis.call('exists', KEYS[1]) == 0 then
  for number = 1, tonumber(ARGV[1]) do
    local found = number == known and 1 or redis.pcall('exists', ARGV[3 + number])
    if found == 1 then return number end
    if found ~= 0 then
      if not tostring(found.err):find('non.local key') then return found end
      return redis.error_reply('ERR adopt_pending cannot be used: the upstream has several shards, '
        .. 'so a lock cannot read its switch; stop its programs, and use adopt')
    end
  end
else
  local kind, left = redis.pcall('type', KEYS[1]).ok, redis.pcall('pttl', KEYS[1])
  local value = kind ~= 'hash' and redis.pcall('get', KEYS[1])
  if kind == 'hash' and redis.pcall('hlen', KEYS[1]) == 1 then
    local entry = redis.pcall('hgetall', KEYS[1])
    value = entry[2] and '\0hash\0' .. entry[2] .. '\n' .. entry[1]
  end
  local is_lock = type(value) == 'string' and type(left) == 'number'
  state = is_lock and string.format('%d ', left) .. value:sub(1, 4096) or 'other'
end

-- luacheck: ignore 311 (the code that follows returns it)
local version = ''
if ARGV[3] ~= '' then
  local value, expiry = redis.pcall('get', KEYS[1]), redis.pcall('pexpiretime', KEYS[1])
  if type(value) == 'table' then value = table.concat(redis.call('hgetall', KEYS[1]), ' ') end
  version = redis.sha1hex(tostring(value) .. ' ' .. (type(expiry) == 'number' and expiry or ''))
  if ARGV[3] ~= 'any' and ARGV[3] ~= version then return {version, state} end
end

-- Precedes the code of a lock that lives on the upstream, and keeps it from running on a shadow.
--
-- KEYS    the lock, and the code's keys
-- ARGV    `begin` if the code may run on a free key; the version that WATCH saw, `any`, or nothing without WATCH; and
--         the code's arguments
-- Result  0 if the lock does not live here; otherwise its version and, unless that has changed since WATCH, the code's
--         replies and the version of the lock that the code has created, if any

local kind = redis.call('type', KEYS[1]).ok
local value = kind == 'string' and redis.call('get', KEYS[1])
local shadow = kind == 'hash' and redis.call('hget', KEYS[1], 'redlock-proxy:shadow') or value
if shadow and shadow:find('^redlock%-proxy:shadow') or kind == 'none' and ARGV[1] ~= 'begin' then return 0 end

local function current_version()
  local found = redis.call('type', KEYS[1]).ok
  if found == 'none' then return 'free' end
  local content = found == 'string' and redis.call('get', KEYS[1])
  if found == 'hash' then content = table.concat(redis.pcall('hgetall', KEYS[1]), ' ') end
  local expiry = redis.pcall('pexpiretime', KEYS[1])
  return redis.sha1hex(tostring(content) .. ' ' .. (type(expiry) == 'number' and expiry or ''))
end

-- luacheck: ignore 211 (the code that follows calls it)
local function created()
  return kind == 'none' and current_version() or 'free'
end

local version = ARGV[2] ~= '' and current_version() or 'free'
if ARGV[2] ~= '' and ARGV[2] ~= 'any' and ARGV[2] ~= version then return {version} end

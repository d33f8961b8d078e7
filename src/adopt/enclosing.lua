-- Precedes the code of a lock that lives on the upstream, and keeps it from running on a shadow.
--
-- KEYS    the lock, and the code's keys
-- ARGV    `begin` if the code may run on a free key; the version that WATCH saw, `any`, or nothing without WATCH; and
--         the code's arguments
-- Result  0 if the lock does not live here; otherwise its version and, unless that has changed since WATCH, the code's
--         replies

local kind = redis.call('type', KEYS[1]).ok
local value = kind == 'string' and redis.call('get', KEYS[1])
local shadow = kind == 'hash' and redis.call('hget', KEYS[1], 'redlock-proxy:shadow') or value
if shadow and shadow:find('^redlock%-proxy:shadow') or kind == 'none' and ARGV[1] ~= 'begin' then return 0 end

-- luacheck: ignore 311 (the code that follows returns it)
local version = 'free'
if ARGV[2] ~= '' and kind ~= 'none' then
  local expiry = redis.pcall('pexpiretime', KEYS[1])
  if kind == 'hash' then value = table.concat(redis.call('hgetall', KEYS[1]), ' ') end
  version = redis.sha1hex(tostring(value) .. ' ' .. (type(expiry) == 'number' and expiry or ''))
end
if ARGV[2] ~= '' and ARGV[2] ~= 'any' and ARGV[2] ~= version then return {version} end

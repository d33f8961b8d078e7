--!df flags=
-- Looks for a lock on the upstream, and otherwise updates the entries of its shadow.
--
-- KEYS    the lock
-- ARGV    the type of a new shadow; an entry to add or prolong, or nothing; its ttl; two entries to drop; and the
--         commands that the user must be allowed to run, each after its number of words
-- Result  the remaining ttl if the lock lives on the upstream, and otherwise OK

local PREFIX = 'redlock-proxy:shadow'
local key, kind, added, ttl = KEYS[1], ARGV[1], ARGV[2], tonumber(ARGV[3])

local position = 6
while redis.acl_check_cmd and ARGV[position] do
  local last = position + tonumber(ARGV[position])
  local is_known, is_allowed = pcall(redis.acl_check_cmd, unpack(ARGV, position + 1, last))
  if is_known and not is_allowed then return redis.error_reply('NOPERM this user may not run this command') end
  position = last + 1
end

local entries = ''
local found = redis.call('type', key).ok
if found ~= 'none' then
  kind = found
  entries = kind == 'string' and redis.call('get', key) or kind == 'hash' and redis.call('hget', key, PREFIX) or ''
  if entries:sub(1, #PREFIX) ~= PREFIX then return redis.call('pttl', key) end
end
if added .. ARGV[4] .. ARGV[5] == '' then return {ok = 'OK'} end

-- An entry's number says how long before the key it ends, so the user needs no right to the clock.
local key_left = math.max(redis.call('pttl', key), 0)
local left = {}
for name, earlier in entries:gmatch(' (%w+)=(%d+)') do left[name] = key_left - tonumber(earlier) end
left[ARGV[4]], left[ARGV[5]] = nil, nil
if added ~= '' then left[added] = math.max(left[added] or 0, ttl) end

local longest = 0
for _, ms in pairs(left) do longest = math.max(longest, ms) end
local kept = {PREFIX}
for name, ms in pairs(left) do
  if ms > 0 then kept[#kept + 1] = string.format('%s=%d', name, longest - ms) end
end

local value, expiry = table.concat(kept, ' '), string.format('%d', longest)
if longest == 0 then
  redis.call('del', key)
elseif kind == 'hash' then
  redis.call('hset', key, PREFIX, value)
  redis.call('pexpire', key, expiry)
else
  redis.call('set', key, value, 'px', expiry)
end
return {ok = 'OK'}

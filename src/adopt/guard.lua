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

-- Times are absolute, since a client that bypasses the proxies may change the key's expiry.
local time = redis.call('time')
local now = tonumber(time[1]) * 1000 + math.floor(tonumber(time[2]) / 1000)
local ends = {}
for name, until_ms in entries:gmatch(' (%w+)=(%d+)') do ends[name] = tonumber(until_ms) end
ends[ARGV[4]], ends[ARGV[5]] = nil, nil
if added ~= '' then ends[added] = math.max(ends[added] or 0, now + ttl) end

local kept, last_end = {PREFIX}, now
for name, until_ms in pairs(ends) do
  if until_ms > now then
    kept[#kept + 1] = string.format('%s=%d', name, until_ms)
    last_end = math.max(last_end, until_ms)
  end
end

local value, left = table.concat(kept, ' '), string.format('%d', last_end - now)
if last_end == now then
  redis.call('del', key)
elseif kind == 'hash' then
  redis.call('hset', key, PREFIX, value)
  redis.call('pexpire', key, left)
else
  redis.call('set', key, value, 'px', left)
end
return {ok = 'OK'}

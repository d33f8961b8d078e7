--!df flags=
-- Looks for a lock on the upstream, and otherwise updates the entries of its shadow.
--
-- KEYS    the lock
-- ARGV    the type of a new shadow; an entry to add or prolong, or nothing; its ttl; the entries of a command and of a
--         grant to drop; the purpose, which is `try`, `take`, `renew` or `keep`; and the commands that the user must be
--         allowed to run, each after its number of words
-- Result  the remaining ttl if the lock lives on the upstream; ENTERED if an entry was added; and otherwise whether the
--         key was FREE or a SHADOW

local PREFIX = 'redlock-proxy:shadow'
local ENDED_GRANTS = 8
local key, kind, added, ttl, purpose = KEYS[1], ARGV[1], ARGV[2], tonumber(ARGV[3]), ARGV[6]

local position = 7
while redis.acl_check_cmd and ARGV[position] do
  local last = position + tonumber(ARGV[position])
  local is_known, is_allowed = pcall(redis.acl_check_cmd, unpack(ARGV, position + 1, last))
  if is_known and not is_allowed then return redis.error_reply('NOPERM this user may not run this command') end
  position = last + 1
end

local entries = ''
local found = redis.call('type', key).ok
local is_shadow = found ~= 'none'
if is_shadow then
  kind = found
  entries = kind == 'string' and redis.call('get', key) or kind == 'hash' and redis.call('hget', key, PREFIX) or ''
  if entries:sub(1, #PREFIX) ~= PREFIX then return redis.call('pttl', key) end
end

local unchanged = {ok = is_shadow and 'SHADOW' or 'FREE'}
if added .. ARGV[4] .. ARGV[5] == '' or is_shadow and purpose == 'try' then return unchanged end
if not is_shadow and purpose == 'renew' then added = '' end

-- Times are absolute, since a client that bypasses the proxies may change the key's expiry.
local time = redis.call('time')
local now = tonumber(time[1]) * 1000 + math.floor(tonumber(time[2]) / 1000)
local ends, stored_end = {}, now
for name, until_ms in entries:gmatch(' (%w+)=(%d+)') do
  ends[name] = tonumber(until_ms)
  stored_end = math.max(stored_end, ends[name])
end

-- A full Dragonfly can prolong only the key, and not its entries. That lasts until the grant ends.
local key_left = is_shadow and redis.call('pttl', key) or 0
if now + key_left > stored_end + 1000 then ends.prolonged = now + key_left end
if ARGV[5] ~= '' then ends.prolonged = nil end

-- A command may add its grant's entry after a release over another connection. Its own entry keeps the key until then.
local ended = {}
if ARGV[5] ~= '' then ended[1] = '-' .. ARGV[5] end
for grant in entries:gmatch(' (%-%w+)') do
  if grant == '-' .. added then added = '' end
  if #ended < ENDED_GRANTS then ended[#ended + 1] = grant end
end

ends[ARGV[4]], ends[ARGV[5]] = nil, nil
if added ~= '' then ends[added] = math.max(ends[added] or 0, now + ttl) end

local kept, last_end = {PREFIX}, now
for name, until_ms in pairs(ends) do
  if until_ms > now then
    kept[#kept + 1] = string.format('%s=%d', name, until_ms)
    last_end = math.max(last_end, until_ms)
  end
end
if last_end == now then
  redis.call('del', key)
  return unchanged
end
for _, grant in ipairs(ended) do kept[#kept + 1] = grant end

-- A full server accepts this command, and Redis then accepts the script's other writes too.
local value, left = table.concat(kept, ' '), string.format('%d', last_end - now)
local may_overflow = is_shadow and purpose ~= 'take'
if may_overflow then redis.call('pexpire', key, string.format('%d', math.max(last_end - now, key_left))) end

local stored = kind == 'hash' and redis.pcall('hset', key, PREFIX, value) or redis.pcall('set', key, value, 'px', left)
if type(stored) == 'table' and stored.err then
  local is_full = stored.err:find('OOM') or stored.err:find('Out of memory')
  if not (may_overflow and is_full) then return stored end
elseif kind == 'hash' then
  redis.call('pexpire', key, left)
end
return added ~= '' and {ok = 'ENTERED'} or unchanged

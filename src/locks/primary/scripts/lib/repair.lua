-- Runs one step of a repair. It takes the keys and the arguments of repair.lua.

local TOMBSTONE = require('lib.TOMBSTONE')
local read_record = require('lib.read_record')
local release_shared = require('lib.release_shared')
local votes = require('lib.votes')

local function is_rescue(id)
  return id:sub(1, 1) == '-'
end

local function repair(keys, arguments)
  local key, guard, owners_guard, marker = unpack(keys)
  local step, token, kind, id, millis = unpack(arguments)

  local state, now = read_record(key, token, kind)
  local found_guard = redis.call('get', guard) or ''

  if step == 'revoke' then
    redis.call('del', owners_guard)
    return state
  end

  if step == 'bar' then
    local left = found_guard == TOMBSTONE and redis.call('pttl', guard) or 0
    if left < tonumber(millis) then redis.call('set', guard, TOMBSTONE, 'px', millis) end
    return state
  end

  local is_vacant = state == votes.VACANT or state == votes.BLOCKED
  local claimant = id .. ' '
  local claim = claimant .. (redis.call('get', marker) or '')

  if step == 'condemn' then
    -- A key without an expiry is no record.
    if state < 0 or redis.call('pttl', key) < 0 then return votes.RELATED end
    redis.call('set', guard, string.format('%s %d', claim, state), 'px', millis)
    return state
  end

  if step == 'delete' then
    local condemned_by, left = found_guard:match('^(.*) (%d+)$')
    if condemned_by ~= claim or state < 0 or state > tonumber(left) then return votes.RELATED end
    if kind == 'shared' then release_shared(key, token) else redis.call('del', key) end
    return state
  end

  if step == 'claim' then
    -- A holder waits for a rescue, and the other repair's proxy may have died.
    local displaces = is_rescue(id) and not is_rescue(found_guard) and found_guard ~= TOMBSTONE
    -- While a member is silent, rivals' attempts stay for long. A rescue waits for releases meanwhile.
    local is_claimable = is_vacant or is_rescue(id) and state == votes.OCCUPIED
    if not is_claimable or (found_guard ~= '' and not displaces) then return votes.RELATED end
    redis.call('set', guard, claim, 'px', millis)
    if owners_guard ~= guard then redis.call('set', owners_guard, claim, 'px', millis) end
    return state
  end

  -- Both `write` and `abandon` remove this repair's guards.
  if found_guard:sub(1, #claimant) ~= claimant then return votes.RELATED end
  -- A rescue outlasts a rival's attempt, and writes again.
  if step == 'write' and state == votes.OCCUPIED and is_rescue(id) then return state end
  local ttl = math.floor(redis.call('pttl', guard) + millis)
  local is_revoked = redis.call('get', owners_guard) ~= found_guard
  -- One at a time, since a cluster of one shard refuses a command across slots.
  redis.call('del', guard)
  if owners_guard ~= guard and not is_revoked then redis.call('del', owners_guard) end
  if step ~= 'write' or found_guard ~= claim or is_revoked or not is_vacant or ttl < 1 then
    return votes.RELATED
  end

  -- The key keeps the expiry of a blocker, on which the holder may rely, or of other readers.
  local key_ttl = math.max(ttl, redis.call('pttl', key))
  if kind == 'shared' then
    redis.call('zadd', key, now + ttl, token)
    redis.call('pexpire', key, key_ttl)
  else
    redis.call('set', key, token, 'px', key_ttl)
  end
  return state
end

return repair

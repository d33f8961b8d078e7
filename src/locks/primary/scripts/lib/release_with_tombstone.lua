-- The body of release_with_tombstone.lua.

local TOMBSTONE = require('lib.TOMBSTONE')
local adopted = require('lib.adopted')
local is_error = require('lib.is_error')
local release_shared = require('lib.release_shared')

local function write_tombstone(call, guard, ttl)
  local is_stored = redis.pcall('set', guard, TOMBSTONE, 'nx', 'px', ttl)
  if is_stored and not is_error(is_stored) then return end
  local left = redis.call('pttl', guard)
  if left < tonumber(ttl) then left = ttl end
  -- The expiry comes first for the same reason as in lib/overwrite.lua.
  redis.call('pexpire', guard, left)
  call('set', guard, TOMBSTONE, 'px', left)
end

local function is_selected(found, token)
  if adopted.is_blocker(found) then return adopted.is_blocker(token) end
  return adopted.is_released(found) or adopted.version(found) < adopted.promised(token)
end

local function release_with_tombstone(key, guard, token, kind, ttl)
  -- No rival ever has this token, so a full server may delete it without a tombstone.
  if kind ~= 'adopted' then
    -- The proxy does not know whether the lock is a long one.
    write_tombstone(redis.pcall, guard, ttl + math.max(0, redis.call('pttl', key)))
    if kind == 'shared' then return release_shared(key, token) end
    return redis.pcall('get', key) == token and redis.call('del', key) or 0
  end

  local found = redis.pcall('get', key)
  local is_of_grant = type(found) == 'string' and adopted.grant(found) == adopted.grant(token)
  if found ~= token then
    if not adopted.is_released(token) then return 0 end
    if is_of_grant and not is_selected(found, token) then return -1 end
  end

  write_tombstone(redis.call, guard, ttl)
  return is_of_grant and redis.call('del', key) or 0
end

return release_with_tombstone

-- The format of a shared lock: a sorted set under the lock's own key. Its members are the readers' tokens, scored by
-- their expiry in milliseconds on this server's clock, since the proxies' clocks may differ by more than a ttl.
--
-- The key must expire with its last reader. Sooner, it would admit an exclusive holder beside a reader. Later, it would
-- refuse others on behalf of a reader that has left.
--
-- A semaphore's entries have the same format. `Sharer` explains them.

local readers = {UNKNOWN_SIZE = ''}

-- Whether `member` ends in 40 hex digits and `.shared`.
function readers.is_token(member)
  return #member >= 47 and member:sub(-47):find('^%x+%.shared$') ~= nil
end

-- Tells an application's sorted set from a shared lock.
function readers.is_foreign(key)
  local first = redis.call('zrange', key, 0, 0)[1]
  return first and not readers.is_token(first)
end

-- Returns the size that an entry shows, or nil for a reader.
function readers.size_of(member)
  if #member ~= 48 or member:sub(1, 1) ~= ':' then return nil end
  return member:match('^5e3a0(...)', 18) or readers.UNKNOWN_SIZE
end

-- Whether `token` must not join the set, which is an application's or has another kind of member.
function readers.refuses(key, token)
  local first = redis.call('zrange', key, 0, 0)[1]
  if not first then return false end
  if not readers.is_token(first) then return true end

  local size, other = readers.size_of(token), readers.size_of(first)
  local is_unknown = size and other and (size == readers.UNKNOWN_SIZE or other == readers.UNKNOWN_SIZE)
  return size ~= other and not is_unknown
end

function readers.remove_expired(key, now)
  redis.call('zremrangebyscore', key, '-inf', '(' .. now)
end

-- Makes the key expire with its last reader. Returns false if it has none.
function readers.set_expiry(key, now)
  local last_expiry = redis.call('zrange', key, -1, -1, 'withscores')[2]
  if not last_expiry then return false end
  redis.call('pexpire', key, math.floor(last_expiry - now))
  return true
end

return readers

-- reclaim.lua for several locks. It needs PEXPIRE with GT.
--
-- It differs in two ways. `renew` may answer UNCLAIMED for a key of another type, which `create` then finds OCCUPIED.
-- And a record whose expiry someone has removed gets none. The call can fail after its first write, but each step may
-- be repeated.
--
-- KEYS    the six keys for each
-- ARGV    the seven arguments for each
-- Result  the result or the error for each

local batch = require('lib.batch')
local outcomes = require('lib.outcomes')
local reclaim = require('lib.reclaim')

local writing = {}

-- Decides for an exclusive lock that nothing is in the way of.
local function usual(index, keys, values, arguments)
  local record, note, _, tombstone, marker = unpack(values)
  local expected_marker, step, token, kind, ttl = unpack(arguments)
  local is_reclaimed = note == 'held' and record == token
  local is_new = not note and not tombstone and (not record or record == token)
  if marker ~= expected_marker or kind ~= 'exclusive' or step == 'end' or not (is_reclaimed or is_new) then return end
  if is_new and step == 'renew' then return outcomes.UNCLAIMED end
  writing[#writing + 1] = {
    index = index, keys = keys, arguments = arguments, key = keys[1], token = token, ttl = ttl, is_new = is_new,
    is_stored = record,
  }
  return outcomes.DONE
end

local results = batch.each(6, 7, usual, reclaim)
for _, lock in ipairs(writing) do
  if lock.is_stored then
    batch.write('pexpire', lock.key, lock.ttl, 'gt')
  else
    batch.write('set', lock.key, lock.token, 'nx', 'px', lock.ttl)
  end
end

local reclaimed = {}
for i, record in ipairs(batch.records(writing)) do
  local lock = writing[i]
  if record ~= lock.token then
    results[lock.index] = reclaim(lock.keys, lock.arguments)
  elseif lock.is_new then
    batch.write('set', lock.keys[6], lock.token, 'px', lock.arguments[6])
    reclaimed[#reclaimed + 1] = lock
  else
    batch.write('set', lock.keys[6], lock.token, 'px', lock.arguments[6])
    batch.write('set', lock.keys[2], 'held', 'px', lock.arguments[6])
  end
end
if #reclaimed == 0 then return results end

-- All have the same marker, and so the same count. This read also ensures that no lock gets its note without its key's.
local last = reclaimed[#reclaimed]
local count = tonumber(redis.call('get', last.keys[3]) or 0) + #reclaimed
for _, lock in ipairs(reclaimed) do
  batch.write('set', lock.keys[2], 'held', 'px', lock.arguments[6])
end
redis.call('set', last.keys[3], count, 'px', last.arguments[6])
return results

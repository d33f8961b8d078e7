-- Runs one step on a permit, and does the same to its entry under the semaphore's name. `Sharer` explains entries.
--
-- KEYS    the semaphore's name, the permit, and any further keys of the step. On a cluster of one shard they precede
--         ARGV instead
-- ARGV    the step's arguments, and then its name. Except for `take`, they are those of the script with that name
-- Result  that script's, unless the step says otherwise

local extend = require('lib.extend')
local extend_shared = require('lib.extend_shared')
local outcomes = require('lib.outcomes')
local readers = require('lib.readers')
local reclaim = require('lib.reclaim')
local release_shared = require('lib.release_shared')
local release_with_tombstone = require('lib.release_with_tombstone')
local take_over = require('lib.take_over')
local take_shared = require('lib.take_shared')
local tokens = require('lib.tokens')

local words = {unpack(KEYS)}
for _, argument in ipairs(ARGV) do
  words[#words + 1] = argument
end
local name, key = words[1], words[2]

local function entry_of(token)
  return ':' .. token:sub(-tokens.DIGITS) .. '.shared'
end

-- Makes the entry last for `ttl`. Returns false if the name has another kind of holder.
local function keep_entry(token, ttl)
  local entry = entry_of(token)
  if extend_shared(name, entry, ttl) == 1 or take_shared(name, entry, ttl) == 1 then return true end
  -- Such a permit was granted without an entry, so that holder may be as valid.
  return readers.size_of(entry) == readers.UNKNOWN_SIZE
end

local function drop_entry(token)
  -- The name may have another type by now.
  pcall(release_shared, name, entry_of(token))
end

local steps = {}

-- Returns 1, the permit's holder, or 0 if the name has another kind of holder.
function steps.take(token, ttl)
  local holder = redis.call('get', key)
  if holder then return holder end
  if take_shared(name, entry_of(token), ttl) ~= 1 then return 0 end
  redis.call('set', key, token, 'px', ttl)
  return 1
end

function steps.take_over(expected, replacement, ttl)
  if redis.call('get', key) ~= expected then return 0 end
  if not keep_entry(replacement, math.max(tonumber(ttl), redis.call('pttl', key))) then return 0 end
  if expected ~= replacement then drop_entry(expected) end
  return take_over(key, expected, replacement, ttl)
end

-- Returns -2 if another kind of holder is in the entry's way.
function steps.extend(token, ttl)
  local result = extend(key, token, ttl)
  if result == 1 and not keep_entry(token, ttl) then return -2 end
  return result
end

function steps.reclaim(...)
  local keys, arguments = {unpack(words, 2, 7)}, {select(6, ...)}
  local _, _, token, _, ttl = unpack(arguments)
  local result = reclaim(keys, arguments)
  if result == outcomes.DONE and not keep_entry(token, ttl) then return outcomes.OCCUPIED end
  return result
end

function steps.release(token)
  drop_entry(token)
  return redis.call('get', key) == token and redis.call('del', key) or 0
end

function steps.release_with_tombstone(guard, token, kind, ttl)
  drop_entry(token)
  return release_with_tombstone(key, guard, token, kind, ttl)
end

return steps[words[#words]](unpack(words, 3, #words - 1))

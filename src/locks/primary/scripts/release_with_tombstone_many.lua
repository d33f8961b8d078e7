-- release_with_tombstone.lua for several locks.
--
-- The call can fail only before its first delete. That leaves tombstones, as a release that has lost does.
--
-- KEYS    the two keys for each
-- ARGV    the three arguments for each
-- Result  the result or the error for each

local TOMBSTONE = require('lib.TOMBSTONE')
local batch = require('lib.batch')
local release_with_tombstone = require('lib.release_with_tombstone')

local count = math.floor(#KEYS / 2)
local values, results, own = redis.call('mget', unpack(KEYS)), {}, {}

-- Usually the record is the token, and no repair has left a guard.
for i = 1, count do
  if ARGV[3 * i - 1] == 'adopted' and values[2 * i - 1] == ARGV[3 * i - 2] and not values[2 * i] then
    batch.write('set', KEYS[2 * i], TOMBSTONE, 'px', ARGV[3 * i])
    own[#own + 1] = KEYS[2 * i - 1]
    results[i] = 1
  end
end
if own[1] then redis.call('del', unpack(own)) end

for i = 1, count do
  if not results[i] then
    local ok, result = pcall(release_with_tombstone, KEYS[2 * i - 1], KEYS[2 * i], unpack(ARGV, 3 * i - 2, 3 * i))
    results[i] = ok and result or {err = type(result) == 'table' and result.err or result}
  end
end
return results

-- Compare-and-set of the marker, the membership record and the crash vector.
--
-- KEYS    those three, the Paxos state for membership changes and, if needed, the copy of a grace period's marker.
--         Then the seal, if it is carried over to the new marker
-- ARGV    the three expected values, which are empty for absent keys, and the three new ones. An empty one is not
--         written
-- Result  1 if all had the expected values, otherwise 0

local markers = require('lib.markers')
local seals = require('lib.seals')

local marker, crash_vector, paxos_state, grace, seal = KEYS[1], KEYS[3], KEYS[4], KEYS[5], KEYS[6]
local expected_marker, new_marker = ARGV[1], ARGV[4]

for i = 1, 3 do
  if (redis.call('get', KEYS[i]) or '') ~= ARGV[i] then return 0 end
end
for i = 1, 3 do
  if ARGV[3 + i] ~= '' then redis.call('set', KEYS[i], ARGV[3 + i]) end
end
-- On a primary without a marker, these are left over from an earlier set.
if expected_marker == '' then
  redis.call('del', crash_vector)
  redis.call('del', paxos_state)
end
local carried = seal and seals.carried(redis.call('get', seal) or '', expected_marker, new_marker)
if carried then redis.call('set', seal, carried) end
-- The marker of a grace period is a lease, which every proxy renews. Its copy outlasts it.
local max_ttl = markers.max_ttl_in_grace(new_marker)
if max_ttl then
  redis.call('pexpire', marker, math.max(10000, math.floor(max_ttl / 6)))
  redis.call('set', grace, new_marker)
elseif grace then
  redis.call('del', grace)
end
return 1

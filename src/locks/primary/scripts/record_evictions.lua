-- Stores the server's count of evicted keys by compare-and-set. After an eviction, it also makes the marker look like
-- one from before a restart, which still shows that the set was in use, and its `max_ttl_ms`.
--
-- KEYS    the count, the marker
-- ARGV    the expected count, the new count, the set's name, and `1` if keys were evicted
-- Result  1 if the marker was changed or the count differs, otherwise 0

local markers = require('lib.markers')

local count, marker = KEYS[1], KEYS[2]
local expected_count, new_count, set_name, has_evicted = ARGV[1], ARGV[2], ARGV[3], ARGV[4] == '1'

if (redis.call('get', count) or '') ~= expected_count then return 1 end
local found_marker = has_evicted and redis.call('get', marker)
if found_marker and markers.set_name(found_marker) ~= set_name then return 0 end
-- A full server lets a script write only after it has deleted.
redis.call('del', found_marker and marker or count)
if found_marker then redis.call('set', marker, markers.with_run(found_marker, 'evicted')) end
redis.call('set', count, new_count)
return found_marker and 1 or 0

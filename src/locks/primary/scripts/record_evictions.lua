-- Stores the server's count of evicted keys by compare-and-set. After an eviction, it also makes the marker look like
-- one from before a restart, which still shows that the set was in use, and its `max_ttl_ms`.
--
-- KEYS    the count, the marker
-- ARGV    the expected count, the new count, the set's name, the tag of a watched epoch, and which keys were evicted:
--         `new` ones since the count was stored, `some` at an unknown time, or `none`. Then `1` if the server may evict
--         the count
-- Result  one of the codes below

local markers = require('lib.markers')

local STORED, LOST, CONFLICT = 0, 1, 2

local count, marker = KEYS[1], KEYS[2]
local expected_count, new_count, set_name, tag, evicted, may_evict_count = unpack(ARGV)

if (redis.call('get', count) or '') ~= expected_count then return CONFLICT end
local found = redis.call('get', marker)
if found and markers.set_name(found) ~= set_name then return STORED end
local is_watched = found and markers.epoch(found):sub(-#tag) == tag
local is_lost = evicted == 'new' or evicted == 'some' and is_watched
-- A full server lets a script write only after it has deleted.
redis.call('del', count)
if found and is_lost then
  redis.call('set', marker, markers.with_run(found, 'evicted'))
elseif found and not is_watched and may_evict_count == '1' and found:find(' sound$') then
  redis.call('set', marker, found:sub(1, -#tag - #' sound' - 1) .. tag .. ' sound')
end
redis.call('set', count, new_count)
return is_lost and LOST or STORED

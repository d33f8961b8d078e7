-- Compare-and-set of a member's Paxos state for the next membership change.
--
-- KEYS    the Paxos state
-- ARGV    the expected value, which is empty for an absent key, and the new value
-- Result  the previous value

local found = redis.call('get', KEYS[1]) or ''
if found == ARGV[1] then redis.call('set', KEYS[1], ARGV[2]) end
return found

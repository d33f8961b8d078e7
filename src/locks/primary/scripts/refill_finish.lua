-- Completes a refill: replaces the marker, and deletes the claim.
--
-- KEYS    the marker, the claim
-- ARGV    the expected marker, the new marker
-- Result  1, or null if the marker differs

local marker, claim = KEYS[1], KEYS[2]

if redis.call('get', marker) ~= ARGV[1] then return false end
redis.call('set', marker, ARGV[2])
redis.call('del', claim)
return 1

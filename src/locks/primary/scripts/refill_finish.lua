-- Completes a refill: replaces the marker and the age, and deletes the claim.
--
-- KEYS    the marker, the claim, the crash vector
-- ARGV    the expected marker, the new marker, the text that follows the crash vector
-- Result  1, or null if the marker differs

local marker, claim, crash_vector = KEYS[1], KEYS[2], KEYS[3]

if redis.call('get', marker) ~= ARGV[1] then return false end
local entries = (redis.call('get', crash_vector) or '1'):gsub(' %+waited .*', '')
redis.call('set', crash_vector, entries .. ARGV[3])
redis.call('set', marker, ARGV[2])
redis.call('del', claim)
return 1

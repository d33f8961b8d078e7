-- Replaces a record by compare-and-swap, and never shortens it.
--
-- It compares the whole value and not the owner's name, so that a delayed take-over cannot overwrite the owner's next
-- grant.
--
-- KEYS    the record
-- ARGV    the expected value, the new value, the ttl
-- Result  1 if it was replaced, otherwise 0

local key, expected, replacement, ttl = KEYS[1], ARGV[1], ARGV[2], ARGV[3]

if redis.call('get', key) ~= expected then return 0 end
local left = redis.call('pttl', key)
if left < tonumber(ttl) then left = ttl end
-- A server that is out of memory refuses SET, but Redis and Valkey allow it after a write that needs no memory.
redis.call('pexpire', key, left)
redis.call('set', key, replacement, 'px', left)
return 1

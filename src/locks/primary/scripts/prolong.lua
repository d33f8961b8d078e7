-- Gives an expiring key at least this ttl. Servers before Redis 7.0 lack PEXPIRE with GT.
--
-- KEYS    the key
-- ARGV    the ttl
-- Result  1 if it was prolonged, otherwise 0

local left = redis.call('pttl', KEYS[1])
if left < 0 or left >= tonumber(ARGV[1]) then return 0 end
return redis.call('pexpire', KEYS[1], ARGV[1])

-- Gives an expiring key at least this ttl. Servers before Redis 7.0 lack PEXPIRE with GT.
--
-- KEYS    the key
-- ARGV    the ttl
-- Result  1

local left = redis.call('pttl', KEYS[1])
if left >= 0 and left < tonumber(ARGV[1]) then redis.call('pexpire', KEYS[1], ARGV[1]) end
return 1

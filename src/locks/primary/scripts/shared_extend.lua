-- Extends one reader of a shared lock, unless it has expired.
--
-- KEYS    the record
-- ARGV    the token, the ttl
-- Result  1 if the token holds the lock, -1 if the key holds a blocker, otherwise 0

local extend_shared = require('lib.extend_shared')

return extend_shared(KEYS[1], ARGV[1], ARGV[2])

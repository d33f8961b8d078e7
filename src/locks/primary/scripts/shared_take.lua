-- Adds a reader to a shared lock. One that it has already keeps its expiry, as with SET NX.
--
-- KEYS    the record
-- ARGV    the token, the ttl
-- Result  1, the key's value if the lock is held exclusively, or 0 if the key is a set of another kind

local take_shared = require('lib.take_shared')

return take_shared(KEYS[1], ARGV[1], ARGV[2])

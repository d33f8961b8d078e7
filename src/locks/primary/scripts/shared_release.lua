-- Removes one reader from a shared lock.
--
-- KEYS    the record
-- ARGV    the token
-- Result  1 if the token held the lock, otherwise 0

local release_shared = require('lib.release_shared')

return release_shared(KEYS[1], ARGV[1])

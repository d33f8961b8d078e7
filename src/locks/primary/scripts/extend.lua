-- Extends a record if it holds the token, and never shortens it.
--
-- KEYS    the record
-- ARGV    the token, the ttl
-- Result  1 if the key holds the token, -1 if it holds a blocker, otherwise 0

local extend = require('lib.extend')

return extend(KEYS[1], ARGV[1], ARGV[2])

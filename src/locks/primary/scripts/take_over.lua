-- Replaces a record by compare-and-swap, and never shortens it.
--
-- It compares the whole value and not the owner's name, so that a delayed take-over cannot overwrite the owner's next
-- grant.
--
-- KEYS    the record
-- ARGV    the expected value, the new value, the ttl
-- Result  1 if it was replaced, otherwise 0

local take_over = require('lib.take_over')

return take_over(KEYS[1], ARGV[1], ARGV[2], ARGV[3])

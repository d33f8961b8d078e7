-- Renews, reclaims or releases a lock on a primary in its grace period. `ReclaimStep` explains the steps.
--
-- KEYS    the record, its note, the count of reclaimed locks, the tombstone, the marker, the key's note. On a
--         cluster of one shard they precede ARGV instead
-- ARGV    the expected marker, the step (`renew`, `create` or `end`), the token, its kind (`exclusive` or `shared`),
--         the ttl of the record or the tombstone, the ttl of the notes, and `1` if the member is intact
-- Result  one of lib/outcomes.lua

local reclaim = require('lib.reclaim')

return reclaim(KEYS[1] and KEYS or ARGV, {unpack(ARGV, #ARGV - 6)})

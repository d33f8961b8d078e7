-- Deletes a record, and replaces its repair's guard with a tombstone.
--
-- An adopted lock's token selects the records of its grant:
--
--   not released  the equal record. Otherwise nothing is written
--   released      the released ones, and those whose version is below its promised ballot
--   a blocker     all, and the grant's blockers
--
-- KEYS    the record, the guard. On a cluster of one shard they precede ARGV instead
-- ARGV    the token, its kind (`exclusive`, `shared` or `adopted`), the tombstone's ttl
-- Result  1 if the record was deleted, -1 if a released token has spared one, otherwise 0

local release_with_tombstone = require('lib.release_with_tombstone')

local key, guard = unpack(KEYS[1] and KEYS or ARGV)
return release_with_tombstone(key, guard, unpack(ARGV, #ARGV - 2))

-- The first step of a repair. It has only one key, since Dragonfly blocks a thread for each key of a script.
--
-- KEYS    the record
-- ARGV    the token, its kind: `exclusive`, `shared` or `adopted`
-- Result  the remaining ttl of the token's record, or one of lib/votes.lua

local read_record = require('lib.read_record')

local state = read_record(KEYS[1], ARGV[1], ARGV[2])
return state

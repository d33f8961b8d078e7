-- The steps of a repair that write. `RepairStep` explains them.
--
-- The guard includes the marker, because a refill may also write the record, and changes the marker afterwards. The
-- owner's guard is a copy of it under a name that a take-over knows. Without an owner, the two are one key.
--
-- KEYS    the record, the guard, the owner's guard, the marker. On a cluster of one shard they precede ARGV instead
-- ARGV    the step (`claim`, `write`, `abandon`, `bar`, `revoke`, `condemn` or `delete`), the token, its kind, the
--         repair's id, and milliseconds: the guard's lifetime or, for `write`, the record's lifetime beyond the
--         guard's. The id of a rescue is negative
-- Result  what repair_read.lua would have returned before the step, or RELATED if the step is refused

local repair = require('lib.repair')

return repair(KEYS[1] and KEYS or ARGV, {unpack(ARGV, #ARGV - 4)})

-- Deletes the record of an adopted lock's grant, whatever its ballots are.
--
-- KEYS    the record
-- ARGV    any record of that grant
-- Result  1 if it was deleted, otherwise 0

local adopted = require('lib.adopted')

local found = redis.call('get', KEYS[1])
if not found or adopted.grant(found) ~= adopted.grant(ARGV[1]) then return 0 end
return redis.call('del', KEYS[1])

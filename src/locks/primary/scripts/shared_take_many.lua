-- shared_take.lua for several keys.
--
-- KEYS    the records
-- ARGV    the token and the ttl for each
-- Result  the result or the error for each

local each_key = require('lib.each_key')
local take_shared = require('lib.take_shared')

return each_key(2, take_shared)

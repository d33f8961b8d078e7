-- shared_extend.lua for several keys.
--
-- KEYS    the records
-- ARGV    the token and the ttl for each
-- Result  the result or the error for each

local each_key = require('lib.each_key')
local extend_shared = require('lib.extend_shared')

return each_key(2, extend_shared)

-- shared_release.lua for several keys.
--
-- KEYS    the records
-- ARGV    the token for each
-- Result  the result or the error for each

local each_key = require('lib.each_key')
local release_shared = require('lib.release_shared')

return each_key(1, release_shared)

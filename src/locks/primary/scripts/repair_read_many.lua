-- repair_read.lua for several keys.
--
-- KEYS    the records
-- ARGV    the token and its kind for each
-- Result  the result or the error for each

local each_key = require('lib.each_key')
local read_record = require('lib.read_record')

return each_key(2, read_record)

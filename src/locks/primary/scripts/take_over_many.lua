-- take_over.lua for several keys.
--
-- KEYS    the records
-- ARGV    the three arguments for each
-- Result  the result or the error for each

local each_key = require('lib.each_key')
local take_over = require('lib.take_over')

return each_key(3, take_over)

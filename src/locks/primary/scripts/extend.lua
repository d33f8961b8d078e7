-- Extends a record if it holds the token, and never shortens it.
--
-- KEYS    the record
-- ARGV    the token, the ttl
-- Result  1 if the key holds the token, -1 if it holds a blocker, otherwise 0

local KEY_BLOCKER = require('lib.KEY_BLOCKER')

local key, token, ttl = KEYS[1], ARGV[1], ARGV[2]

local found = redis.call('get', key)
if found ~= token then
  return found == KEY_BLOCKER and -1 or 0
end
-- Servers before Redis 7.0 lack PEXPIRE with GT.
local left = redis.call('pttl', key)
if left >= 0 and left < tonumber(ttl) then redis.call('pexpire', key, ttl) end
return 1

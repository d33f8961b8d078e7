-- Lists the readers of a shared lock.
--
-- KEYS    the record
-- ARGV    the maximum number of readers to list, and how many of those that expire last to skip
-- Result  the number of readers, then the token and the remaining ttl of those that expire next. The number is -1
--         for data that is no lock

local now_ms = require('lib.now_ms')
local readers = require('lib.readers')

local key, maximum, skipped = KEYS[1], ARGV[1], ARGV[2]

local now = now_ms()
if type(redis.pcall('get', key)) == 'string' then return {0} end
if readers.is_foreign(key) then return {-1} end
local result = {redis.call('zcount', key, now, '+inf')}
local found = redis.call('zrange', key, -skipped - maximum, -skipped - 1, 'withscores')
for i = 1, #found, 2 do
  local token, left = found[i], found[i + 1] - now
  if left >= 0 then
    result[#result + 1] = token
    result[#result + 1] = math.floor(left)
  end
end
return result

-- extend.lua for several keys. A server that lacks PEXPIRE with GT rejects the call before its first write.
--
-- KEYS    the records
-- ARGV    the token and the ttl for each
-- Result  for each, 1 if the key holds the token, -1 if it holds a blocker, otherwise 0

local KEY_BLOCKER = require('lib.KEY_BLOCKER')

-- Globals are slow in a loop.
local call, keys, arguments = redis.call, KEYS, ARGV

local results = call('mget', unpack(keys))
for i = 1, #keys do
  local token, ttl = arguments[2 * i - 1], arguments[2 * i]
  if results[i] == token then
    call('pexpire', keys[i], ttl, 'gt')
    results[i] = 1
  else
    results[i] = results[i] == KEY_BLOCKER and -1 or 0
  end
end
return results

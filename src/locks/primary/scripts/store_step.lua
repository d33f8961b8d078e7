-- Stores how far a majority's clocks have stepped. Neither the stored gain nor its ttl ever falls.
--
-- KEYS    the step
-- ARGV    the gain in milliseconds, the ttl, and the Unix time beyond which a delayed call must not store it
-- Result  the stored gain, or 0 if the call is too late

local now_ms = require('lib.now_ms')

local left = math.min(tonumber(ARGV[2]), tonumber(ARGV[3]) - now_ms())
if left <= 0 then
  return 0
end
local gain = math.max(tonumber(redis.call('get', KEYS[1]) or 0) or 0, tonumber(ARGV[1]))
local ttl = math.max(redis.call('pttl', KEYS[1]), left)
redis.call('set', KEYS[1], string.format('%d', gain), 'px', string.format('%d', ttl))
return gain

-- raise.lua for several counters.
--
-- KEYS    the counters
-- ARGV    the number and the ttl for each
-- Result  for each, the previous value, null, or `no number` if the key holds something else

local results = redis.call('mget', unpack(KEYS))
for i = 1, #KEYS do
  local before, number, ttl = results[i], ARGV[2 * i - 1], ARGV[2 * i]
  local value = before and #before < 20 and tonumber(before)
  if value then
    if value < tonumber(number) then
      local longest = math.max(tonumber(ttl), redis.call('pttl', KEYS[i]))
      redis.call('set', KEYS[i], number, 'px', string.format('%d', longest))
    end
  -- MGET reports a key of another type as absent, which NX detects.
  elseif before or not redis.call('set', KEYS[i], number, 'px', ttl, 'nx') then
    results[i] = 'no number'
  end
end
return results

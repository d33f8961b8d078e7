-- Raises a fencing counter, and never lowers it. The numbers stay below 2^53, so Lua compares them exactly.
--
-- KEYS    the counter
-- ARGV    the number, the counter's ttl
-- Result  the previous value, or null

local counter, number, ttl = KEYS[1], ARGV[1], ARGV[2]

local before = redis.call('get', counter)
if not before or tonumber(before) < tonumber(number) then
  -- A long lock's counter must outlast it, whatever its rivals ask for.
  if before then ttl = string.format('%d', math.max(tonumber(ttl), redis.call('pttl', counter))) end
  redis.call('set', counter, number, 'px', ttl)
end
return before

-- Runs one SCAN, and leaves out the proxy's own keys. No pattern can do that, and a week's fencing counters far
-- outnumber the locks.
--
-- KEYS    none
-- ARGV    the cursor, the pattern, the count, the prefix of the proxy's own keys, and that of permits, which are kept
-- Result  that of SCAN

local cursor, pattern, count, own_prefix, permit_prefix = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]

local page = redis.call('scan', cursor, 'MATCH', pattern, 'COUNT', count)
local names = {}
for _, name in ipairs(page[2]) do
  if name:find(own_prefix, 1, true) ~= 1 or name:find(permit_prefix, 1, true) == 1 then
    names[#names + 1] = name
  end
end
return {page[1], names}

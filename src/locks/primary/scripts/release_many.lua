-- release.lua for several keys. MGET reports a key of another type as absent, which is right: it cannot hold the token.
--
-- KEYS    the records
-- ARGV    the token for each
-- Result  for each, 1 if it was deleted, otherwise 0

local results, own = redis.call('mget', unpack(KEYS)), {}
for i = 1, #KEYS do
  if results[i] == ARGV[i] then
    results[i] = 1
    own[#own + 1] = KEYS[i]
  else
    results[i] = 0
  end
end
if own[1] then redis.call('del', unpack(own)) end
return results

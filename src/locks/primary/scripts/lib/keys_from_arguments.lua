-- Precedes a script on a cluster of one shard, which refuses declared keys from different slots. There ARGV holds the
-- number of keys, the keys and the arguments, and this shadows both tables with the usual ones.

-- luacheck: ignore 241
local words = ARGV
local key_count = tonumber(words[1])
local KEYS, ARGV = {}, {}
for i = 1, key_count do
  KEYS[i] = words[1 + i]
end
for i = 1, #words - 1 - key_count do
  ARGV[i] = words[1 + key_count + i]
end

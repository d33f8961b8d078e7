-- The accept step of Paxos for an adopted lock: stores the proposed record, unless a higher ballot was promised.
--
-- KEYS    the record
-- ARGV    the proposed record, the ttl, and optionally `prolong`: then only the ttl is extended, and only if the stored
--         record has the proposed version
-- Result  1 if it was applied, otherwise 0

local adopted = require('lib.adopted')
local overwrite = require('lib.overwrite')

local key, record, ttl, prolongs = KEYS[1], ARGV[1], ARGV[2], ARGV[3]

local found = redis.call('get', key)
if not found or adopted.grant(found) ~= adopted.grant(record) then return 0 end
local is_same_version = adopted.version(found) == adopted.version(record)
if prolongs then
  if not is_same_version then return 0 end
  record = found
elseif adopted.promised(found) > adopted.promised(record) then
  return 0
end
-- Only a new version may shorten the lock.
if is_same_version then ttl = math.max(redis.call('pttl', key), tonumber(ttl)) end
overwrite(key, record, ttl)
return 1

-- Deletes a record if it holds the token. This is the script from the Redis documentation of Redlock.
--
-- KEYS    the record
-- ARGV    the token
-- Result  1 if it was deleted, otherwise 0

if redis.call('get', KEYS[1]) == ARGV[1] then
  return redis.call('del', KEYS[1])
end
return 0

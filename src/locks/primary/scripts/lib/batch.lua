-- Runs a step for many locks whose keys are on several threads, with few calls.
--
-- On Dragonfly, each call of such a script is a hop between threads, and costs many times as much as its command.

local batch = {}

-- A write whose reply is not needed. Dragonfly sends these together, before the next call. If one fails, so does that
-- call or the script.
batch.write = redis.acall or redis.call

-- Returns a result for each lock, which has `key_count` of KEYS and `argument_count` of ARGV.
--
-- `usual` gets the lock's index, its keys, their values and its arguments. A value is false if its key is absent or of
-- another type. For a nil result, `general` runs. Its failure becomes an error at that position, so `usual` must leave
-- its writes until afterwards.
function batch.each(key_count, argument_count, usual, general)
  local results, values = {}, redis.call('mget', unpack(KEYS))
  for i = 1, math.floor(#KEYS / key_count) do
    local first, last = (i - 1) * key_count + 1, i * key_count
    local keys = {unpack(KEYS, first, last)}
    local arguments = {unpack(ARGV, (i - 1) * argument_count + 1, i * argument_count)}
    local ok, result = true, usual(i, keys, {unpack(values, first, last)}, arguments)
    if not result then ok, result = pcall(general, keys, arguments) end
    results[i] = ok and result or {err = type(result) == 'table' and result.err or result}
  end
  return results
end

-- Returns the value of the `key` of each of `locks`.
function batch.records(locks)
  local keys = {}
  for i, lock in ipairs(locks) do
    keys[i] = lock.key
  end
  return #keys > 0 and redis.call('mget', unpack(keys)) or {}
end

return batch

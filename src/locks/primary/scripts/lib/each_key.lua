-- Calls `step` with each of KEYS and its `arity` arguments, and returns an array of the results.
--
-- A failure on one key becomes an error at its position, so the call as a whole can fail only before its first write.
-- A string is cut off once it is too long for a token.

local HOLDER_BYTES = 4096

local function each_key(arity, step)
  local results = {}
  for i = 1, #KEYS do
    local ok, result = pcall(step, KEYS[i], unpack(ARGV, (i - 1) * arity + 1, i * arity))
    if not ok then
      result = {err = type(result) == 'table' and result.err or result}
    elseif type(result) == 'string' then
      result = result:sub(1, HOLDER_BYTES + 1)
    end
    results[i] = result
  end
  return results
end

return each_key

-- Whether a reply of `redis.pcall` is an error, for commands that never reply with an array.
local function is_error(reply)
  return type(reply) == 'table'
end

return is_error

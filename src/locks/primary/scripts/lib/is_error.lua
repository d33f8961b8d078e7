-- Whether a reply of `redis.pcall` is an error. A status such as `OK` is a table too.
local function is_error(reply)
  return type(reply) == 'table' and reply.err ~= nil
end

return is_error

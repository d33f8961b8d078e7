-- Returns the server's time in milliseconds.
--
-- `math.floor` also makes it an integer: Dragonfly's Lua 5.4 formats floats as `1.0`, which commands reject.
local function now_ms()
  local time = redis.call('time')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

return now_ms

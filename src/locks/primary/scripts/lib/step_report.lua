-- The format of the report on a stored clock step: `FROM TO OTHER STATE`.
--
-- FROM and TO are the server's Unix times, in milliseconds, between which its clock has seemed to step. OTHER is
-- the gain that remains if that is refuted. STATE is `open` or `refuted`.

local step_report = {}

function step_report.read(key)
  local from, to, other, state = (redis.call('get', key) or ''):match('^(%d+) (%d+) (%d+) (%a+)$')
  return from and {from = tonumber(from), to = tonumber(to), other = tonumber(other), is_open = state == 'open'}
end

function step_report.write(key, report, ttl)
  local state = report.is_open and 'open' or 'refuted'
  local value = string.format('%d %d %d %s', report.from, report.to, report.other, state)
  redis.call('set', key, value, 'px', string.format('%d', ttl))
end

return step_report

-- Marks the report on a clock step as refuted, unless its span has changed, and takes that step back.
--
-- KEYS    the step, its report
-- ARGV    the two ends of the span
-- Result  1 if it was marked, otherwise 0

local step_report = require('lib.step_report')

local report = step_report.read(KEYS[2])
if not report or not report.is_open then return 0 end
if report.from ~= tonumber(ARGV[1]) or report.to ~= tonumber(ARGV[2]) then return 0 end

local ttl = math.max(redis.call('pttl', KEYS[2]), 1)
report.is_open = false
step_report.write(KEYS[2], report, ttl)

if report.other > 0 then
  redis.call('set', KEYS[1], string.format('%d', report.other), 'px', string.format('%d', ttl))
else
  redis.call('del', KEYS[1])
end
return 1

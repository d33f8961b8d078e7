-- Stores how far a majority's clocks have stepped. It lowers neither the stored gain nor its ttl.
--
-- KEYS    the step, its report
-- ARGV    the gain in milliseconds, the ttl, and the Unix time beyond which a delayed call must not store it. Then the
--         two ends of its span, if it can be refuted
-- Result  the stored gain, or 0 if the call is too late or the step has been refuted

local now_ms = require('lib.now_ms')
local step_report = require('lib.step_report')

local gain, from, to = tonumber(ARGV[1]), tonumber(ARGV[4] or ''), tonumber(ARGV[5] or '')

local left = math.min(tonumber(ARGV[2]), tonumber(ARGV[3]) - now_ms())
if left <= 0 then return 0 end

local report = step_report.read(KEYS[2])
if report and not report.is_open then
  if from and report.from <= from and to <= report.to then return 0 end
  report = nil
end

local stored = tonumber(redis.call('get', KEYS[1]) or 0) or 0
if from then
  report = report or {from = from, to = to, other = stored, is_open = true}
  report.from = math.min(report.from, from)
  report.to = math.max(report.to, to)
elseif report then
  report.other = math.max(report.other, gain)
end

local ttl = math.max(redis.call('pttl', KEYS[1]), left)
gain = math.max(stored, gain)
if report then step_report.write(KEYS[2], report, ttl) end
redis.call('set', KEYS[1], string.format('%d', gain), 'px', string.format('%d', ttl))
return gain

-- Takes or renews a proxy's lease on refilling this primary, so that other proxies do not duplicate the work. A claim
-- is `<epoch> <proxy> <progress>`. The id of an embedded proxy begins with `job-`.
--
-- KEYS    the marker, the claim
-- ARGV    the expected marker, its epoch, the proxy's id, the progress, the claim's ttl
-- Result  null if the marker differs, another proxy's claim for this epoch, or an empty string

local marker, claim = KEYS[1], KEYS[2]
local expected_marker, epoch, proxy, progress, ttl = unpack(ARGV)

local function starts_with(text, start)
  return text:sub(1, #start) == start
end

if redis.call('get', marker) ~= expected_marker then return false end
local found, own = redis.call('get', claim) or '', epoch .. ' ' .. proxy .. ' '
-- A job may end before the refill does, which would then begin again.
local displaces = starts_with(found, epoch .. ' job-') and not starts_with(proxy, 'job-')
if starts_with(found, epoch) and not starts_with(found, own) and not displaces then return found end
redis.call('set', claim, own .. progress, 'px', ttl)
return ''

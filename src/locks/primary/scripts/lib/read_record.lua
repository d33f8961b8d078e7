-- Reads a lock's key for a repair.
--
-- Returns the remaining ttl of the token's record, or one of the codes below, which `RepairVote` explains. For a shared
-- lock, it also returns the time of the read.

local KEY_BLOCKER = require('lib.KEY_BLOCKER')
local adopted = require('lib.adopted')
local is_error = require('lib.is_error')
local now_ms = require('lib.now_ms')
local readers = require('lib.readers')
local tokens = require('lib.tokens')
local votes = require('lib.votes')

local function read_reader(key, token, now)
  local found = redis.pcall('get', key)
  if not found then return votes.VACANT end
  -- A reader replaces no blocker, since that may stand for other readers.
  if found == KEY_BLOCKER then return votes.RELATED end
  local expiry = redis.pcall('zscore', key, token)
  if is_error(expiry) or readers.refuses(key, token) then return votes.OCCUPIED end
  return expiry and math.max(votes.VACANT, math.floor(expiry - now)) or votes.VACANT
end

local function read_record(key, token, kind)
  if kind == 'shared' then
    local now = now_ms()
    return read_reader(key, token, now), now
  end
  local found = redis.pcall('get', key)
  if not found then return votes.VACANT end
  if found == KEY_BLOCKER then return votes.BLOCKED end
  if is_error(found) then return votes.OCCUPIED end
  if kind == 'adopted' and adopted.has_ballots(found) then
    if adopted.grant(found) ~= adopted.grant(token) then return votes.OCCUPIED end
    if adopted.is_blocker(found) then return votes.BLOCKED end
  elseif found ~= token then
    local owner = tokens.owner(token)
    return owner ~= '' and tokens.owner(found) == owner and votes.RELATED or votes.OCCUPIED
  end
  return math.max(0, redis.call('pttl', key))
end

return read_record

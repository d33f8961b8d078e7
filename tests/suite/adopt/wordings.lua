-- Scripts that take, extend, release and look at a lock, in styles that people use, with a line of dashes before each.
-- ARGV: the value, milliseconds, seconds.
-----
return redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2], 'NX')
-----
if redis.call("set", KEYS[1], ARGV[1], "nx", "ex", ARGV[3]) then return 1 else return 0 end
-----
if redis.call('setnx', KEYS[1], ARGV[1]) == 1 then
    return redis.call('pexpire', KEYS[1], ARGV[2])
end
return 0
-----
local won = redis.call('SETNX', KEYS[1], ARGV[1]); if won > 0 then redis.call('EXPIRE', KEYS[1], tonumber(ARGV[3])); end; return won;
-----
return 0 == redis.call('exists', KEYS[1]) and redis.call('setex', KEYS[1], ARGV[3], ARGV[1])
-----
if (redis.call('exists', KEYS[1]) == 0) then redis.call('psetex', KEYS[1], ARGV[2], ARGV[1]); return nil; end; return redis.call('pttl', KEYS[1]);
-----
local name, token, seconds = KEYS[1], ARGV[1], ARGV[3]
if not redis.call('get', name) then
	redis.call('set', name, token)
	redis.call('expire', name, seconds)
	return true
end
return false
-----
local result = redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2])
if type(result) == 'table' and result.ok == 'OK' then return 'acquired' end
return 'held by ' .. redis.call('get', KEYS[1])
-----
local command = {'set', KEYS[1], ARGV[1], 'nx'}
if ARGV[2] then command[#command + 1] = 'px' table.insert(command, ARGV[2]) end
return redis.call(unpack(command)) and 1 or 0
-----
for index = 1, #KEYS do if redis.call('exists', KEYS[index]) ~= 0 then return {0, KEYS[index]} end end
for _, name in pairs(KEYS) do redis.call('psetex', name, ARGV[2], ARGV[1]) end
return {#KEYS}
-----
local owner = redis.call('get', KEYS[1])
if owner == false or owner == ARGV[1] then redis.call('setex', KEYS[1], ARGV[3], ARGV[1]) return 1 end
return 0
-----
local owner = redis.call('GET', KEYS[1])
if owner == ARGV[1] then
  redis.call('PEXPIRE', KEYS[1], ARGV[2])
  return 'kept'
elseif owner then
  return 'lost'
else
  redis.call('PSETEX', KEYS[1], ARGV[2], ARGV[1])
  return 'new'
end
-----
return redis.call('set', KEYS[1], ARGV[1], 'nx', 'get', 'ex', ARGV[3]) or ARGV[1]
-----
local won = redis.call('setnx', KEYS[1], ARGV[1]) redis.call('expire', KEYS[1], ARGV[3]) return won
-----
redis.call('setnx', KEYS[1], ARGV[1])
if redis.call('ttl', KEYS[1]) == -1 then return redis.call('expire', KEYS[1], ARGV[3]) end
-----
if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('expire',KEYS[1],ARGV[3]) end
-----
if ARGV[1] ~= redis.call("GET", KEYS[1]) then return redis.error_reply("LOST not the holder") end
redis.call("PEXPIRE", KEYS[1], ARGV[3] * 1000)
return redis.status_reply("RENEWED")
-----
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('set', KEYS[1], ARGV[1], 'XX', 'PX', ARGV[2]) end return nil
-----
local left = redis.call('pttl', KEYS[1])
if left > 0 and redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], left + ARGV[2]) end
return -1
-----
if redis.call('get', KEYS[1]) == ARGV[1] then
  return redis.call('expire', KEYS[1], math.max(redis.call('ttl', KEYS[1]), math.ceil(ARGV[2] / 1000)))
end
-----
return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2], 'GT')
-----
redis.replicate_commands()
local now = redis.call('time')
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('expireat', KEYS[1], now[1] + ARGV[3]) end
-----
local function mine(name) return redis.call('get', name) == ARGV[1] end
if not mine(KEYS[1]) then return {err = 'NOTHELD'} end
redis.call('pexpire', KEYS[1], tostring(tonumber(ARGV[2]) or 30000))
return {ok = 'OK'}
-----
local extended = 0
for _, name in ipairs(KEYS) do
  if redis.pcall('get', name) ~= ARGV[1] then break end
  extended = extended + redis.pcall('pexpire', name, ARGV[2])
end
return extended
-----
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end
-----

        if redis.call( "GET", KEYS[ 1 ] ) == ARGV[ 1 ]
        then
            return redis.call( "UNLINK", KEYS[ 1 ] )
        end
        return 0

-----
if(redis.call('get',KEYS[1])==ARGV[1])then redis.call('del',KEYS[1]);return true;else return false;end;
-----
return (redis.call('get', KEYS[1]) == ARGV[1]) and redis.call('del', KEYS[1]) or 0
-----
--[[ Gives the lock back.
     Nur der Besitzer darf löschen. ]]
local current = redis.call([[get]], KEYS[1]) -- who has it?
if current == nil or current == false then return -1 elseif current ~= ARGV[1] then return -2 end
return redis.call([=[del]=], KEYS[1])
-----
#!lua
local call = redis.call
if call('get', KEYS[1]) == ARGV[1] then call('del', KEYS[1]) end
-----
local found = redis.pcall('get', KEYS[1])
if type(found) == 'table' and found['err'] then return found end
if tostring(found) == tostring(ARGV[1]) then return redis.call('getdel', KEYS[1]) end
-----
local found = redis.call('get', KEYS[1]) or ''
if found:sub(1, #ARGV[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], 0) end
return 0
-----
if redis.call('get', KEYS[1]) == ARGV[1] then
  redis.call('del', KEYS[1])
  redis.call('publish', 'freed:' .. KEYS[1], 1)
  return 1
end
redis.log(redis.LOG_DEBUG, 'not the holder')
-----
local token = unpack(ARGV)
if redis.call('mget', unpack(KEYS))[1] == token then return redis.call('del', unpack(KEYS)) end
return redis.error_reply 'stranger'
-----
return redis.call('del', KEYS[1])
-----
return redis.call('get', KEYS[1]) == ARGV[1]
-----
return {redis.call('get', KEYS[1]), redis.call('ttl', KEYS[1]),}
-----
if redis.call('get', KEYS[1]) ~= ARGV[1] then return -3 end return redis.call('pttl', KEYS[1])
-----
local state = {held = redis.call('exists', KEYS[1]) == 1}
return state.held and {'locked', {string.upper(redis.call('get', KEYS[1]))}} or {}
-----
return redis.call('type', KEYS[1]).ok ~= 'none' and redis.call('getrange', KEYS[1], 0, string.len(ARGV[1]) - 1)
-----
return math.floor(redis.call('pttl', KEYS[1]) / 1e3)
-----
return KEYS[1] .. ' is "' .. (redis.call('get', KEYS[1]) or "nobody") .. '\'s"\n'
-----
if redis.call('get', KEYS[1]) ~= ARGV[1] then return redis.error_reply(string.format('NOTYOURS %s', KEYS[1])) end
return ('%d released'):format(redis.call('del', KEYS[1]))
-----
#!lua flags=allow-oom,no-cluster
return assert(redis.call('exists', KEYS[1]), 'no reply') == 1 and table.concat({KEYS[1], redis.call('get', KEYS[1]), 7}, '/')
-----
local ok, reply = pcall(redis.call, 'set', KEYS[1], ARGV[1], 'nx', 'px', 'soon')
if not ok then ok, reply = pcall(redis.call, 'set', KEYS[1], unpack({ARGV[1], 'nx', 'px', ARGV[2], 'unused'}, 1, 4)) end
return {ok, reply}
-----
local function release(token) assert(redis.call('get', KEYS[1]) == token) return redis.call('del', KEYS[1]) end
return pcall(release, ARGV[1]) and 1 or 0
-----
local found = redis.call('get', KEYS[1])
local is_json, holder = pcall(cjson.decode, found)
if (is_json and holder.token or found) == ARGV[1] then return redis.call('del', KEYS[1]) end
-----
local ok = pcall(function() if redis.call('getex', KEYS[1]) ~= ARGV[1] then error('lost') end end)
return ok and redis.call('getex', KEYS[1], 'px', ARGV[2])

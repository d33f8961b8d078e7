//! The Lua scripts of a refill.
//!
//! A script blocks its server, so the work of each call is bounded, and a string's length is checked before the string
//! is read. `STRLEN` is called with `pcall` because an ACL may not allow it.

use std::sync::LazyLock;

use crate::primary::operation::Script;

/// The Lua script that reads keys of any type. It stops early once it has read a given number of shared-lock holders,
/// but always reads the first key.
///
/// KEYS: the keys. ARGV: the one key that is read although it has no expiry, the maximum string length, the maximum set
/// size, the number of holders after which to stop. Returns two elements per key that was read. The first is its
/// remaining ttl. The second is the string, or the set's members with their remaining times, or a code: 0 for no key, 1
/// for another type or a set that is too large or not a lock, 2 for a key without an expiry or a string that is too
/// long.
pub(super) static READ: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local answer, longest, budget = {}, tonumber(ARGV[2]), tonumber(ARGV[4])
         local function read_set(key, left)
           local first = redis.pcall('zrange', key, 0, 0)[1]
           if not first or #first > longest or first:sub(-7) ~= '.shared' then return 1 end
           if redis.call('zrange', key, ARGV[3], ARGV[3])[1] then return 1 end
           local found, time = redis.call('zrange', key, 0, -1, 'withscores'), redis.call('time')
           local now, floor, max, min = time[1] * 1000 + math.floor(time[2] / 1000), math.floor, math.max, math.min
           for j = 2, #found, 2 do found[j] = floor(max(0, min(left, (tonumber(found[j]) or 0) - now))) end
           budget = budget - #found / 2
           return found
         end
         local function read(key, left)
           if left == -2 then return 0 elseif left == -1 and key ~= ARGV[1] then return 2 end
           local size = redis.pcall('strlen', key)
           if type(size) == 'number' and size > longest then return 2 end
           local found = redis.pcall('get', key)
           if type(found) == 'table' then return read_set(key, left) end
           return not found and 0 or #found > longest and 2 or found
         end
         for i, key in ipairs(KEYS) do
           local left = redis.call('pttl', key)
           answer[2 * i - 1], answer[2 * i] = left, read(key, left)
           if budget <= 0 then break end
         end
         return answer",
    )
});

/// The Lua script that writes copied locks to the target, and deletes stale ones. It does nothing unless the marker is
/// unchanged.
///
/// KEYS: the marker, then one key per group of edits, where an edit is one write or deletion. ARGV: the expected
/// marker, the prefix of the keys that count as locks whatever they hold, the maximum string length, then for each
/// group its kind (such as `put`, `join` or `delete`), its size, and the ttl and value of each edit. Only the holders
/// of a shared lock (readers) form groups of more than one. Returns null if the marker differs, otherwise one character
/// per group: `w` wrote, `d` deleted the key, `-` did neither. A final `x` means that the key is not a lock, and the
/// script stopped without changing it.
///
/// A key may have changed since it was read, so the script repeats the checks of [`scope`](super::scope) before it
/// replaces one; `is_proxy_token` mirrors the function of that name. When a set only gains or loses readers, only its
/// first member is checked for being a reader's token, which keeps the work linear. No expiry is ever shortened, except
/// that the set of a shared lock expires with its last holder. Readers that the set already has are extended one at a
/// time, because `ZADD … GT` can lower a score on Dragonfly.
pub(super) static WRITE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('get', KEYS[1]) ~= ARGV[1] then return false end
         local unpack = table.unpack or unpack
         local function get(key)
           local size = redis.pcall('strlen', key)
           if type(size) == 'number' and size > tonumber(ARGV[3]) then return 'too long' end
           return redis.pcall('get', key)
         end
         local function is_proxy_token(value)
           local digits, hash = (':' .. value):sub(-41):match('^:(%x+)$'), 1
           if not digits or #digits ~= 40 then return false end
           if #value > 40 and digits:sub(15, 19) == 'BA110' and digits:find('^%u[%u%d]*$') then return true end
           for at = 3, 27, 6 do hash = (hash * 1000003 + tonumber(digits:sub(at, at + 5), 16)) % 4294967291 end
           return hash == tonumber(digits:sub(33), 16)
         end
         local function are_readers(key, last)
           local members, reader = redis.pcall('zrange', key, 0, last), '^' .. ('%x'):rep(40) .. '%.shared$'
           for _, member in ipairs(members) do if not member:sub(-47):find(reader) then return false end end
           return #members > 0
         end
         local function is_lock(key, found, value, is_replaced)
           if not found or key:sub(1, #ARGV[2]) == ARGV[2] then return true end
           if redis.call('pttl', key) < 0 then return false end
           if type(found) == 'string' then return found == value or is_proxy_token(found) end
           return are_readers(key, 0) and (not is_replaced or are_readers(key, -1))
         end
         local function put(key, value, life, keeps_expiry)
           local left = keeps_expiry and redis.call('pttl', key) or 0
           redis.call('set', key, value, 'px', left > tonumber(life) and left + 1 or life)
           return 'w'
         end
         local function join(key, first, last, now)
           local readers = {unpack(ARGV, first, last)}
           for i = 1, #readers, 2 do readers[i] = string.format('%d', now + readers[i]) end
           if redis.call('zadd', key, 'nx', unpack(readers)) == #readers / 2 then return end
           for i = 1, #readers, 2 do
             local ends = redis.call('zscore', key, readers[i + 1])
             if not ends or tonumber(ends) < tonumber(readers[i]) then redis.call('zadd', key, readers[i], readers[i + 1]) end
           end
         end
         local function edit(key, kind, first, last)
           local life, value = ARGV[first], ARGV[first + 1]
           if kind == 'keep' then redis.call('set', key, value) return 'w' end
           if kind == 'put' and redis.call('set', key, value, 'nx', 'px', life) then return 'w' end
           local found = get(key)
           if kind == 'delete' then return found == value and redis.call('del', key) and 'd' or '-' end
           if kind == 'raise' then
             return (tonumber(found or 0) or 0) <= tonumber(value) and put(key, value, life, found) or '-'
           end
           if not is_lock(key, found, value, kind == 'put') then return 'x' end
           if kind == 'put' then return put(key, value, life, found == value) end
           local is_other_type = found and type(redis.pcall('zscore', key, value)) == 'table'
           local time = redis.call('time')
           local now = time[1] * 1000 + math.floor(time[2] / 1000)
           if kind == 'join' then
             if is_other_type then redis.call('del', key) end
             join(key, first, last, now)
           else
             local tokens = {}
             for at = first + 1, last, 2 do tokens[#tokens + 1] = ARGV[at] end
             if is_other_type or redis.call('zrem', key, unpack(tokens)) == 0 then return '-' end
           end
           local latest = redis.call('zrange', key, -1, -1, 'withscores')
           if not latest[2] then return 'd' end
           redis.call('pexpire', key, math.floor(latest[2] - now))
           return kind == 'join' and 'w' or '-'
         end
         local done, at = '', 4
         for i = 2, #KEYS do
           local last = at + 1 + 2 * tonumber(ARGV[at + 1])
           done, at = done .. edit(KEYS[i], ARGV[at], at + 2, last), last + 1
           if done:sub(-1) == 'x' then break end
         end
         return done",
    )
});

/// Takes or renews a proxy's claim (a lease) on refilling this primary, so that other proxies do not duplicate the
/// work.
///
/// KEYS: the marker, the claim. ARGV: the expected marker, its epoch, the claiming proxy's id, the progress, the
/// claim's ttl. Returns another proxy's claim for this epoch if there is one, otherwise an empty string, or null if the
/// marker differs.
pub(super) static CLAIM: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('get', KEYS[1]) ~= ARGV[1] then return false end
         local found, own = redis.call('get', KEYS[2]) or '', ARGV[2] .. ' ' .. ARGV[3] .. ' '
         if found:sub(1, #ARGV[2]) == ARGV[2] and found:sub(1, #own) ~= own then return found end
         redis.call('set', KEYS[2], own .. ARGV[4], 'px', ARGV[5])
         return ''",
    )
});

/// Completes a refill: replaces the primary's marker with a `sound` one, and deletes the claim.
///
/// KEYS: the marker, the claim. ARGV: the expected marker, the new marker. Returns 1, or null if the marker differs.
pub(super) static FINISH: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('get', KEYS[1]) ~= ARGV[1] then return false end
         redis.call('set', KEYS[1], ARGV[2])
         redis.call('del', KEYS[2])
         return 1",
    )
});

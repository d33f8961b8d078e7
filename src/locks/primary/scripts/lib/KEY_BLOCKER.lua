-- The value that refuses every client on behalf of a holder that a refill could not determine.
local KEY_BLOCKER = 'blocked:FFFFFFFFFFFFFFBA110FFFFFFF0000000FFFFFFF'

return KEY_BLOCKER

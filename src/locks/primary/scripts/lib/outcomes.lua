-- The results of a reclaim's scripts.
local outcomes = {
  DONE = 1,
  -- The lock was released.
  ENDED = 0,
  -- `renew` found that the lock has not been reclaimed here.
  UNCLAIMED = -1,
  -- The key holds something else.
  OCCUPIED = -2,
  -- The marker differs.
  CHANGED = -3,
}

return outcomes

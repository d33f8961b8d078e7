-- The results of a repair's scripts for a key without the token's record. `RepairVote` explains them.
local votes = {VACANT = -1, BLOCKED = -2, OCCUPIED = -3, RELATED = -4}

return votes

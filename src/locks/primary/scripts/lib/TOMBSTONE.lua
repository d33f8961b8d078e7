-- The value of a guard key that marks its token as released.
local TOMBSTONE = 'ended'

return TOMBSTONE

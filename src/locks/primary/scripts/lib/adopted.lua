-- The format of an adopted lock's record: the client's value, a colon, and these fields in hex.
--
--   grant (14 digits) | format tag (5) | version (7) | accepted (7) | promised (7)
--
-- `AdoptedRecord` explains them. Positions count from the end, since the value has any length.

local adopted = {}

function adopted.grant(record)
  return record:sub(-40, -27)
end

-- A stored record may have random digits instead of the tag and the ballots.
function adopted.has_ballots(record)
  return record:sub(-26, -22) == 'BA110'
end

function adopted.version(record)
  return adopted.has_ballots(record) and tonumber(record:sub(-21, -15), 16) or 0
end

function adopted.promised(record)
  return adopted.has_ballots(record) and tonumber(record:sub(-7), 16) or 0
end

function adopted.is_released(record)
  return adopted.version(record) == 0xFFFFFFF
end

-- A blocker has promised the highest ballot, so it accepts no proposal.
function adopted.is_blocker(record)
  return adopted.promised(record) == 0xFFFFFFF
end

return adopted

-- The format of a token: 40 hex digits, after `owner:` if it has an owner.

local tokens = {DIGITS = 40}

-- Returns the `owner:` in front of the digits, which is empty if there is none.
function tokens.owner(token)
  return token:sub(1, -tokens.DIGITS - 1)
end

-- Returns the digits, or nil if `value` does not have the form of a token.
function tokens.digits(value)
  local digits = (':' .. value):sub(-tokens.DIGITS - 1):match('^:(%x+)$')
  return digits and #digits == tokens.DIGITS and digits or nil
end

-- Whether the last 8 digits are the checksum of digits 3 to 32, as `token_checksum` computes it.
function tokens.has_checksum(digits)
  local hash = 1
  for at = 3, 27, 6 do
    hash = (hash * 1000003 + tonumber(digits:sub(at, at + 5), 16)) % 4294967291
  end
  return hash == tonumber(digits:sub(33), 16)
end

return tokens

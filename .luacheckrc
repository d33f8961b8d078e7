-- The scripts on the primaries run on Lua 5.1 (Redis, Valkey) and on Lua 5.4 (Dragonfly, which keeps `unpack`).
std = 'min'
read_globals = {'KEYS', 'ARGV', 'unpack', redis = {fields = {'acall', 'acl_check_cmd', 'call', 'pcall', 'sha1hex', 'error_reply'}}}
max_line_length = 120

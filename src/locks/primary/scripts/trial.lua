-- Shows whether the server and its ACL allow scripts.
--
-- KEYS    the trial key
-- ARGV    ignored
-- Result  0

return 0

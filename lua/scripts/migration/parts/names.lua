-- The hidden keys of a copy in parts. All are in the slot with this hash tag.
--
--   keyway:{TAG}part        A hash that carries one part to the target.
--   keyway:{TAG}copy:HASH   On the target, the copy of the key whose name has this SHA-1.
--   keyway:{TAG}copies      On the target, a hash whose fields are the copies that exist, and "ack".
local function hidden_key(tag, name)
  return 'keyway:{' .. tag .. '}' .. name
end

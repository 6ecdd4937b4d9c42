-- Returns the slot with the given number. SLOT_TAGS has the tags of the slots 0 to 127, and then of every 128th slot.
local function slot_with_number(number)
  local low = number % 128
  local tag = bit.bxor(
    (struct.unpack('I4', SLOT_TAGS, 1 + 4 * low)),
    (struct.unpack('I4', SLOT_TAGS, 513 + (number - low) / 32)),
    (struct.unpack('I4', SLOT_TAGS, 1))
  )
  return 'keyway:{' .. struct.pack('I4', tag) .. '}'
end

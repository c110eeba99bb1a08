"""Takes random contents through exports, backups, recoveries and growth, and compares the states.

contents  makes and performs the writes, and reads the whole state through the public API
journeys  moves the data, and says which changes the manual allows on the way
"""

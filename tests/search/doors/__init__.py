"""Sends each random step through a random way into one cluster, and compares it with a model.

model    makes the steps, and says what the manual promises for each
ways_in  performs a step with either API, the command line, a shell script's pipes or the gateway
search   starts the server and the gateway, and runs a list of steps
"""

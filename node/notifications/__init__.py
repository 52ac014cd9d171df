"""Notifications by webhook or mail: detecting events, a durable outbox, and delivery. No message derives from data."""

"""Print how often each product was ordered in the last 24 hours."""

from database import transaction

with transaction() as cursor:
    cursor.execute(
        "SELECT name, count(*) FROM orders JOIN products ON products.id = product_id "
        "WHERE ordered_at > now() - interval '1 day' GROUP BY name ORDER BY name"
    )
    for name, count in cursor:
        print(f"{name}: {count} sold")
